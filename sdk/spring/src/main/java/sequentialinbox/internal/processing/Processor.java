package sequentialinbox.internal.processing;

import static sequentialinbox.internal.inbox.Log.log;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.springframework.util.ReflectionUtils;
import sequentialinbox.Inbox.Handler;
import sequentialinbox.Inbox.Outcome;
import sequentialinbox.Inbox.Permanent;
import sequentialinbox.Inbox.Postpone;
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.Texts;
import sequentialinbox.internal.inbox.Time;
import sequentialinbox.internal.inbox.Verdict;

/**
 * Makes sure that each delivery ends up processed or stored: it runs the handler, and records a failure or a
 * postponement. It throws if the inbox could not record either, and the caller must then repeat the message.
 */
public final class Processor {
    /**
     * The shortest postponement. With a delay of 0, the message would keep its place at the front of the queue, run
     * again at once, and starve the others (W9).
     */
    private static final Duration SHORTEST_DELAY = Duration.ofMillis(100);
    private static final int PUT_REPEATS = 20;
    private static final int PUT_REPEATS_IF_READ_ONLY = 4;
    private static final long PUT_MILLIS = 30_000;

    private final Calls calls;
    private final Handler handler;
    private final RunningHandlers running;
    private final Telemetry telemetry;
    private final Turns turns = new Turns();
    private final AtomicBoolean hasWarnedOfBatches = new AtomicBoolean();
    private volatile long shortDelaysEndAt = Long.MIN_VALUE;

    public Processor(Calls calls, Handler handler, RunningHandlers running, Telemetry telemetry) {
        this.calls = calls;
        this.handler = handler;
        this.running = running;
        this.telemetry = telemetry;
    }

    public Calls calls() {
        return calls;
    }

    public Handler handler() {
        return handler;
    }

    /** The time by which all messages are due that a handler has postponed by less than {@link #SHORTEST_DELAY}. */
    public long shortDelaysEndAt() {
        return shortDelaysEndAt;
    }

    /** Processes one delivery in a transaction of its own. The owner is null unless a worker calls this. */
    public Outcome process(Delivery delivery, Owner owner) {
        var span = telemetry.span(calls.consumer(), delivery);
        Outcome outcome = null;
        try {
            outcome = delivery.mustBeStored() ? put(delivery) : process(delivery, span, owner);
            return outcome;
        } catch (RuntimeException | Error error) {
            span.fail(error);
            throw error;
        } finally {
            span.end(outcome);
        }
    }

    private Outcome process(Delivery delivery, Span span, Owner owner) {
        var startedAt = Time.now();
        var mayWait = Calls.isLarge(List.of(delivery));
        var result = transactAlone(delivery, span, owner, mayWait);
        if (!mayWait && result.taken().isEmpty() && Calls.hasUsedUpFirstTry(result.error(), startedAt)) {
            result = transactAlone(delivery, span, owner, true);
        }
        var isTaken = result.taken().contains(true);
        if (!result.hasFailed()) return isTaken ? Outcome.PROCESSED : Outcome.NOT_TAKEN;
        var decision = Verdict.of(result.error());
        if (!(decision.orElse(null) instanceof Postpone request)) {
            var isToBlame = isTaken ? decision.isPresent() || !result.isOutage() : !Errors.isTransient(result.error());
            if (isToBlame && !isTaken && !delivery.isPolled() && !Errors.isInvalid(result.error())) {
                // This error of inbox_take may come back at each delivery, and a postponement would hide it (W10).
                ReflectionUtils.rethrowRuntimeException(result.error());
            }
            span.fail(result.error());
            if (isToBlame && owner != null && Errors.isLostConnection(result.error())) owner.onLostConnection();
            return fail(delivery, result.error(), isToBlame);
        }
        var delay = Verdict.delayOf(request);
        if (delay.compareTo(SHORTEST_DELAY) >= 0) return postpone(delivery, delay);
        var outcome = postpone(delivery, SHORTEST_DELAY);
        shortDelaysEndAt = Time.now() + SHORTEST_DELAY.toMillis() + 1;
        return outcome;
    }

    /** Runs the deliveries in one transaction. If that fails, nothing is recorded, and the caller must repeat them. */
    Result transactBatch(List<Delivery> deliveries, Owner owner) {
        var spans = deliveries.stream().map(it -> telemetry.span(calls.consumer(), it)).toList();
        Result result = null;
        try {
            result = transact(calls, deliveries, spans, owner, false);
            if (result.hasFailed() && log.isDebugEnabled()) {
                log.debug("{}: the error of a batch was {}", calls.consumer(), Errors.texts(result.error()));
            }
            return result;
        } finally {
            for (int i = 0; i < spans.size(); i++) {
                if (result == null || result.hasFailed()) {
                    spans.get(i).endAsRepeated();
                } else {
                    spans.get(i).end(result.taken().get(i) ? Outcome.PROCESSED : Outcome.NOT_TAKEN);
                }
            }
        }
    }

    void warnOfFailingBatches(Throwable error) {
        if (hasWarnedOfBatches.getAndSet(true)) return;
        var canBeQuoted = error instanceof BatchRules.Unfit || error instanceof IsolationRequests.TooWeak;
        log.warn("{}: batches keep failing, and are now seldom tried: {}", calls.consumer(),
            canBeQuoted ? error.getMessage() : Errors.describe(error));
    }

    /**
     * Runs one delivery, and repeats it if its handler asks for a stricter isolation level. No other call of the handler
     * may get that level: one that takes a lock and then reads would miss what the lock's last holder has committed. A
     * batch therefore only fails at such a request, and the message that has made it then comes here.
     */
    private Result transactAlone(Delivery delivery, Span span, Owner owner, boolean mayWait) {
        var result = transact(calls, List.of(delivery), List.of(span), owner, mayWait);
        // Each round has a stricter level, and PostgreSQL has three.
        while (result.error() instanceof IsolationRequests.TooWeak request) {
            // The application has not sized its threads for a level that the starter has chosen.
            result = turns.run(() -> transact(calls.at(request.asked), List.of(delivery), List.of(span), owner, mayWait));
            if (result.taken().isEmpty() && Errors.hasSqlstate(result.error(), Errors.ISOLATION_IS_FIXED)) {
                var error = new IllegalStateException("the DataSource begins each transaction with a query, so only it can"
                    + " set the isolation level", request);
                return new Result(List.of(true), false, error, Result.NOBODY, false);
            }
        }
        return result;
    }

    private Result transact(Calls atLevel, List<Delivery> deliveries, List<Span> spans, Owner owner, boolean mayWait) {
        var result = new HandlerTransaction(atLevel, handler, running, deliveries, spans, mayWait).run(owner);
        if (result.isCommitted() && result.error() != null) {
            log.warn("{}: message {} is processed, but a callback after its commit failed with {}",
                calls.consumer(), deliveries.getFirst().message().id(), Errors.describe(result.error()));
        }
        return result;
    }

    /**
     * Stores the message. A put is idempotent, so it is repeated on another connection if the pool has handed out one
     * that is dead, read-only or has an outdated library (W29).
     */
    public Outcome put(Delivery delivery) {
        var startedAt = Time.now();
        var mayWait = Calls.isLarge(List.of(delivery));
        var readOnly = 0;
        for (int repeats = 0; ; repeats++) {
            try {
                var isNew = calls.put(delivery, mayWait);
                if (isNew && delivery.mustBeStored()) delivery.whenStored().run();
                return Outcome.NOT_TAKEN;
            } catch (RuntimeException error) {
                if (Errors.isInvalid(error)) return fail(delivery, error, true);
                if (!mayWait && Calls.hasUsedUpFirstTry(error, startedAt)) {
                    mayWait = true;
                    continue;
                }
                var mayHelp = Errors.hasSqlstate(error, Errors.READ_ONLY)
                    ? readOnly++ < PUT_REPEATS_IF_READ_ONLY : Errors.isLostConnection(error) || Errors.hasOutdatedLibrary(error);
                if (!mayHelp || repeats >= PUT_REPEATS || Time.since(startedAt) > PUT_MILLIS) throw error;
            }
        }
    }

    /**
     * Records a failure if the message is to blame for the error. Otherwise, as after an outage or a timeout of
     * inbox_take, it postpones the message by a second, which uses no attempt.
     */
    private Outcome fail(Delivery delivery, Throwable error, boolean isToBlame) {
        Outcome outcome = null;
        try {
            outcome = isToBlame ? recordFailure(delivery, error) : postpone(delivery, Duration.ofSeconds(1));
            return outcome;
        } finally {
            log.warn("{}: message {} failed with {}: {}", calls.consumer(), delivery.message().id(),
                Errors.describe(error), outcome == null ? "not recorded" : outcome);
            if (log.isDebugEnabled()) {
                log.debug("{}: the error of message {} was {}", calls.consumer(), delivery.message().id(), Errors.texts(error));
            }
        }
    }

    private Outcome recordFailure(Delivery delivery, Throwable error) {
        var isPermanent = Verdict.of(error).orElse(null) instanceof Permanent;
        // The inbox retries a conflict without using an attempt, so a permanent error must not pass on such an
        // SQLSTATE.
        var sqlstate = isPermanent ? null : Errors.sqlstateToRecord(error).orElse(null);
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
