package sequentialinbox;

import java.util.function.Supplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.kafka.support.KafkaUtils;
import org.springframework.util.ClassUtils;

/**
 * Protects a Kafka listener whose factory is not one of ours. Spring's default error handler skips a record after ten
 * exceptions, so such a listener never gets one from the inbox: the call waits until the database is back.
 */
final class KafkaListeners {
    /** An Error is all that no error handler can skip. It stops the container, which commits no further offset. */
    @SuppressWarnings("serial")
    static final class Stop extends Error {
        Stop(String reason, Throwable cause) {
            super(reason + ": give the listener containerFactory = \"inboxListeners\" or \"inboxBatchListeners\"", cause);
        }
    }

    private static final Logger log = LoggerFactory.getLogger(Inbox.class);
    private static final boolean HAS_KAFKA =
        ClassUtils.isPresent("org.springframework.kafka.support.KafkaUtils", KafkaListeners.class.getClassLoader());
    /** Whether a caller in this thread repeats the record after an exception. */
    private static final ThreadLocal<Boolean> IS_REPEATED = ThreadLocal.withInitial(() -> false);

    private volatile boolean isStopping;

    static void setRepeated(boolean isRepeated) {
        IS_REPEATED.set(isRepeated);
    }

    void setStopping(boolean isStopping) {
        this.isStopping = isStopping;
    }

    <T> T withoutSkipping(Delivery delivery, Supplier<T> call) {
        var isListener = HAS_KAFKA && KafkaUtils.getConsumerGroupId() != null;
        if (!isListener || IS_REPEATED.get()) return call.get();
        setRepeated(true); // a handler that calls the inbox must get its errors
        try {
            while (true) {
                try {
                    return call.get();
                } catch (RuntimeException error) {
                    pause(delivery, Errors.describe(error));
                }
            }
        } finally {
            setRepeated(false);
        }
    }

    private void pause(Delivery delivery, String error) {
        var reason = "message " + delivery.message().id() + " is not stored after " + error;
        if (isStopping) throw new Stop(reason, null);
        log.warn("{}, and its listener waits", reason);
        try {
            Thread.sleep(1000);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new Stop(reason, interrupted);
        }
    }
}
