package sequentialinbox;

import static sequentialinbox.Log.log;

import java.util.function.Supplier;
import org.springframework.kafka.support.KafkaUtils;
import org.springframework.util.ClassUtils;

/**
 * Protects the listeners of Spring AMQP, and Kafka listeners whose factory is not one of ours. After an exception, their
 * containers skip, drop or reorder the message, so they get none from the inbox: the call waits until the database is
 * back.
 */
final class Listeners {
    /** An Error is all that no error handler of Kafka can skip. It stops the container, which commits no further offset. */
    @SuppressWarnings("serial")
    static final class Stop extends Error {
        Stop(String reason, Throwable cause) {
            super(reason + ": give the listener containerFactory = \"inboxListeners\" or \"inboxBatchListeners\"", cause);
        }
    }

    private static final long PAUSE_MILLIS = 1000;
    private static final boolean HAS_KAFKA =
        ClassUtils.isPresent("org.springframework.kafka.support.KafkaUtils", Listeners.class.getClassLoader());
    /** Whether a caller in this thread repeats the message after an exception. */
    private static final ThreadLocal<Boolean> IS_REPEATED = ThreadLocal.withInitial(() -> false);

    private volatile boolean isStopping;
    private volatile boolean isClosed;

    static void setRepeated(boolean isRepeated) {
        IS_REPEATED.set(isRepeated);
    }

    static boolean wouldKafkaSkip() {
        return isKafkaListener() && !IS_REPEATED.get();
    }

    /** Whether this thread belongs to a listener container of Spring Kafka or Spring AMQP. */
    static boolean isListener() {
        return isKafkaListener() || isRabbitListener();
    }

    void setStopping(boolean isStopping) {
        this.isStopping = isStopping;
    }

    /** The application has stopped, and has closed its connections to the brokers. */
    void close() {
        isClosed = true;
    }

    <T> T withoutSkipping(String id, Supplier<T> call) {
        if (IS_REPEATED.get()) return call.get();
        setRepeated(true); // a handler that calls the inbox must get its errors
        var isInterrupted = false;
        try {
            while (true) {
                try {
                    return call.get();
                } catch (RuntimeException error) {
                    var reason = "message " + id + " is not stored after " + Errors.describe(error);
                    if (isKafkaListener()) {
                        if (isStopping || isInterrupted) throw new Stop(reason, null);
                    } else if (isClosed || !isRabbitListener()) {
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

    private static boolean isKafkaListener() {
        return HAS_KAFKA && KafkaUtils.getConsumerGroupId() != null;
    }

    /** Spring AMQP does not mark its threads. */
    private static boolean isRabbitListener() {
        return StackWalker.getInstance().walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
            .anyMatch(it -> it.startsWith("org.springframework.amqp.") && it.contains(".listener.")));
    }
}
