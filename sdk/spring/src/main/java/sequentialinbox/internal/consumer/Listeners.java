package sequentialinbox.internal.consumer;

import static sequentialinbox.internal.inbox.Log.log;

import java.util.function.Supplier;
import sequentialinbox.internal.inbox.Advice;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.Time;
import sequentialinbox.internal.processing.ListenerThreads;

/**
 * Protects the listeners of Spring AMQP, and the Kafka listeners whose container factory is not the starter's. After an
 * exception, their containers skip, drop or reorder the message. In such a listener's thread, a call of the inbox
 * therefore does not throw, but is repeated every second until the database is back.
 */
public final class Listeners {
    /**
     * Stops a Kafka container, which then commits no further offset. It is an Error, because Spring Kafka passes any
     * exception to an error handler, which may skip the record.
     */
    @SuppressWarnings("serial")
    public static final class Stop extends Error {
        public Stop(String reason, Throwable cause) {
            super(reason, cause);
        }

        public static Stop ofWrongFactory(String reason, Throwable cause) {
            return new Stop(reason + ": give the listener containerFactory = \"inboxListeners\" or \"inboxBatchListeners\"", cause);
        }
    }

    private static final long PAUSE_MILLIS = 1000;
    /**
     * Whether the inbox may throw in this thread, because a caller then repeats the message: either a container of the
     * starter's factories, or {@link #withoutSkipping}.
     */
    private static final ThreadLocal<Boolean> IS_REPEATED = ThreadLocal.withInitial(() -> false);
    private static final ThreadLocal<Runnable> AT_NEXT_CALL = new ThreadLocal<>();

    private volatile boolean isStopping;
    private volatile boolean isClosed;

    public static void setRepeated(boolean isRepeated) {
        IS_REPEATED.set(isRepeated);
    }

    /** Runs the action if this thread passes a message to the inbox. It replaces the thread's earlier action. */
    public static void atNextCall(Runnable action) {
        AT_NEXT_CALL.set(action);
    }

    static void onCall() {
        var action = AT_NEXT_CALL.get();
        if (action == null) return;
        AT_NEXT_CALL.remove();
        action.run();
    }

    /** Whether this thread runs a Kafka listener whose container may skip the record after an exception. */
    public static boolean wouldKafkaSkip() {
        return ListenerThreads.isKafkaListener() && !IS_REPEATED.get();
    }

    void setStopping(boolean isStopping) {
        this.isStopping = isStopping;
    }

    /** The application has stopped, and has closed its connections to the brokers. */
    void close() {
        isClosed = true;
    }

    /**
     * Runs a call of the inbox for the message with this id. In a listener that needs protection, it repeats the call
     * until it succeeds or the application stops.
     */
    <T> T withoutSkipping(String id, Supplier<T> call) {
        if (IS_REPEATED.get()) return call.get();
        // If the handler itself calls the inbox, that inner call must throw instead of waiting, so that the handler
        // fails.
        setRepeated(true);
        var isInterrupted = false;
        try {
            while (true) {
                try {
                    return call.get();
                } catch (RuntimeException error) {
                    var reason = "message " + id + " is not stored after " + Errors.describe(error);
                    if (ListenerThreads.isKafkaListener()) {
                        if (Errors.lacksSequence(error)) throw new Stop(reason + Advice.about(error), null);
                        if (isStopping || isInterrupted) throw Stop.ofWrongFactory(reason, null);
                    } else if (isClosed || !ListenerThreads.isRabbitListener()) {
                        // While RabbitMQ's channel is open, nothing is safe to throw: Spring Boot's retry rejects the
                        // message after any exception, and an Error ends the JVM. Closing the channel requeues it.
                        throw error;
                    }
                    log.warn("{}, and its listener waits{}", reason, Advice.about(error));
                    isInterrupted |= !Time.sleep(PAUSE_MILLIS);
                }
            }
        } finally {
            setRepeated(false);
            if (isInterrupted) Thread.currentThread().interrupt();
        }
    }
}
