package sequentialinbox.internal.processing;

import static sequentialinbox.internal.inbox.Log.log;

import io.micrometer.observation.Observation;
import java.util.Locale;
import java.util.function.Supplier;
import sequentialinbox.Inbox.Outcome;
import sequentialinbox.internal.inbox.Errors;

/**
 * The Micrometer observation of one attempt at a message, which becomes a span and a timer. The message's handler can
 * run in another thread than the one that ends the observation. No method throws.
 */
final class Span {
    static final String NAME = "messaging.process.duration";
    static final Span NONE = new Span(Observation.NOOP);

    /**
     * Stands in for the real error, whose text and stack trace a tracer would export, and which can quote the payload.
     */
    @SuppressWarnings("serial")
    private static final class Failure extends RuntimeException {
        Failure() {
            super(null, null, false, false);
        }
    }

    private final Observation observation;
    private boolean isStarted;
    private boolean isEnded;
    private Throwable error;

    Span(Observation observation) {
        this.observation = observation;
    }

    /**
     * Starts the observation if necessary, and makes it this thread's current one until the returned Runnable is run.
     */
    Runnable enter() {
        if (observation.isNoop()) return () -> {};
        var scope = guarded(() -> start().openScope(), Observation.Scope.NOOP);
        return () -> guarded(scope::close);
    }

    void fail(Throwable cause) {
        if (!observation.isNoop()) error = cause;
    }

    /** Ends the observation. A null outcome means that the call has thrown. */
    void end(Outcome outcome) {
        if (!observation.isNoop()) stop(NAME, outcome == null ? "error" : outcome.name().toLowerCase(Locale.ROOT));
    }

    /**
     * Ends the observation of a message whose batch was rolled back. It gets another name, so that this call of the
     * handler does not count as an attempt.
     */
    void endAsRepeated() {
        if (!observation.isNoop() && hasStarted()) stop("inbox.repeated.duration", "repeated");
    }

    private synchronized boolean hasStarted() {
        return isStarted;
    }

    private synchronized Observation start() {
        if (isEnded) return Observation.NOOP;
        if (!isStarted) observation.start();
        isStarted = true;
        return observation;
    }

    /** Prometheus needs the same tags on all meters of a name, so error.type is always there. */
    private synchronized void stop(String name, String outcome) {
        guarded(() -> {
            start().lowCardinalityKeyValue("inbox.outcome", outcome)
                .lowCardinalityKeyValue("error.type", error == null ? "none" : error.getClass().getName());
            observation.getContext().setName(name);
            if (error != null) observation.error(new Failure());
            observation.stop();
        });
        isEnded = true;
    }

    /** An error in telemetry must not affect a message. */
    static <T> T guarded(Supplier<T> work, T otherwise) {
        try {
            return work.get();
        } catch (RuntimeException | LinkageError error) {
            log.debug("telemetry has failed with {}", Errors.describe(error));
            return otherwise;
        }
    }

    static void guarded(Runnable work) {
        guarded(() -> {
            work.run();
            return null;
        }, null);
    }
}
