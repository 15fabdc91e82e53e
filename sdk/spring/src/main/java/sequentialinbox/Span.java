package sequentialinbox;

import static sequentialinbox.Log.log;

import io.micrometer.observation.Observation;
import java.util.Locale;
import java.util.function.Supplier;
import sequentialinbox.Inbox.Outcome;

/**
 * The observation of one attempt. Its handler can run in another thread than the one that ends it. No method throws.
 */
final class Span {
    static final String NAME = "messaging.process.duration";
    static final Span NONE = new Span(Observation.NOOP);

    /** Stands in for the real error, whose text and stack trace a tracer would export. */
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

    /** Starts it if necessary, and makes it current in this thread until the result is run. */
    Runnable enter() {
        if (observation.isNoop()) return () -> {};
        var scope = guarded(() -> start().openScope(), Observation.Scope.NOOP);
        return () -> guarded(scope::close);
    }

    void fail(Throwable cause) {
        if (!observation.isNoop()) error = cause;
    }

    /** Null means that the call has thrown. */
    void end(Outcome outcome) {
        if (!observation.isNoop()) stop(NAME, outcome == null ? "error" : outcome.name().toLowerCase(Locale.ROOT));
    }

    /** For a batch that was rolled back. Under another name, its handlers' runs do not count as attempts. */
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
