package sequentialinbox;

import java.time.Duration;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import sequentialinbox.Inbox.Outcome;

/** Makes sure that each delivery ends up processed or stored. It throws if the inbox could not be told. */
record Processor(Calls calls, Inbox.Handler handler, RunningHandlers running) {
    private static final Logger log = LoggerFactory.getLogger(Inbox.class);

    Outcome process(Delivery delivery) {
        var attempt = new Attempt(this, delivery);
        var timeout = calls.policy().timeout();
        var result = timeout == null ? attempt.run() : attempt.runWithin(timeout);
        if (result.error() == null) return result.isTaken() ? Outcome.PROCESSED : Outcome.NOT_TAKEN;
        if (result.isCommitted()) {
            log.warn("{}: message {} is processed, but a callback after its commit failed with {}",
                calls.consumer(), delivery.message().id(), Errors.describe(result.error()));
            return Outcome.PROCESSED;
        }
        calls.database().leaveReadOnlyServer(result.error());
        if (Errors.decision(result.error()).orElse(null) instanceof Inbox.Postpone request) {
            return postpone(delivery, request.delay);
        }
        return fail(delivery, result.error(), result.isTaken());
    }

    void put(Delivery delivery) {
        try {
            calls.put(delivery);
        } catch (RuntimeException error) {
            var isInvalid = Errors.sqlstate(error).filter(it -> it.startsWith("22") || it.equals("42704")).isPresent();
            if (!isInvalid) throw error;
            fail(delivery, error, true);
        }
    }

    /** An error before the handler has started is not the message's fault, so it uses no attempt. */
    private Outcome fail(Delivery delivery, Throwable error, boolean isToBlame) {
        Outcome outcome = null;
        try {
            outcome = isToBlame ? recordFailure(delivery, error) : postpone(delivery, Duration.ofSeconds(1));
            return outcome;
        } finally {
            log.warn("{}: message {} failed with {}: {}", calls.consumer(), delivery.message().id(),
                Errors.describe(error), outcome == null ? "not recorded" : outcome);
        }
    }

    private Outcome recordFailure(Delivery delivery, Throwable error) {
        var isPermanent = Errors.decision(error).orElse(null) instanceof Inbox.Permanent;
        // The SQLSTATE of a conflict would get even a permanent error retried.
        var sqlstate = isPermanent ? null : Errors.sqlstate(error).orElse(null);
        var maxAttempts = isPermanent ? 1 : calls.policy().maxAttempts();
        var report = Errors.report(error);
        try {
            return outcome(calls.recordFailure(delivery, report, sqlstate, maxAttempts), Outcome.RETRY);
        } catch (RuntimeException refusal) {
            if (!Errors.hasSqlstate(refusal, "22P05")) throw refusal;
            // The database's encoding lacks a character of the report.
            return outcome(calls.recordFailure(delivery, Texts.ascii(report), sqlstate, maxAttempts), Outcome.RETRY);
        }
    }

    private Outcome postpone(Delivery delivery, Duration delay) {
        return outcome(calls.postpone(delivery, delay), Outcome.POSTPONED);
    }

    private static Outcome outcome(String result, Outcome ifRetried) {
        return switch (result) {
            case "retry" -> ifRetried;
            case "dead_letter" -> Outcome.DEAD_LETTER;
            case "ignored" -> Outcome.NOT_TAKEN;
            default -> throw new IllegalStateException("the inbox has returned the unknown result " + result);
        };
    }
}
