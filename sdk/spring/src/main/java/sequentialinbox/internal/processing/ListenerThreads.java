package sequentialinbox.internal.processing;

import org.springframework.kafka.support.KafkaUtils;
import org.springframework.util.ClassUtils;

/** Tells whether the current thread belongs to a listener container of Spring Kafka or Spring AMQP. */
public final class ListenerThreads {
    private static final boolean HAS_KAFKA =
        ClassUtils.isPresent("org.springframework.kafka.support.KafkaUtils", ListenerThreads.class.getClassLoader());

    private ListenerThreads() {}

    public static boolean isListener() {
        return isKafkaListener() || isRabbitListener();
    }

    public static boolean isKafkaListener() {
        return HAS_KAFKA && KafkaUtils.getConsumerGroupId() != null;
    }

    /** Searches the stack for a listener container, because Spring AMQP does not mark its threads. */
    public static boolean isRabbitListener() {
        return StackWalker.getInstance().walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
            .anyMatch(it -> it.startsWith("org.springframework.amqp.") && it.contains(".listener.")));
    }
}
