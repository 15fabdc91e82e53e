package sequentialinbox;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.PropertyAccessor;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.core.ParameterizedTypeReference;
import org.springframework.core.ResolvableType;
import org.springframework.kafka.config.AbstractKafkaListenerContainerFactory;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.ContainerCustomizer;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.BatchInterceptor;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties.AckMode;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * What our container factories inherit from the application. Its settings are meant for other listeners, so only those
 * are listed here that cannot skip or stall a record.
 */
final class KafkaSettings {
    static final String BOOT_3 = "org.springframework.boot.autoconfigure.kafka.";
    static final String BOOT_4 = "org.springframework.boot.kafka.autoconfigure.";

    private static final String DEFAULT_FACTORY = "kafkaListenerContainerFactory";
    /** Without an interval, one refused login or ACL stops the container for good. The application's own overrides it. */
    private static final Duration AUTH_RETRY_INTERVAL = Duration.ofSeconds(1);
    private static final List<String> OF_FACTORY = List.of(
        "autoStartup", "batchMessageConverter", "changeConsumerThreadName", "concurrency", "kafkaAdmin",
        "recordMessageConverter", "replyTemplate", "threadNameSupplier");
    private static final List<String> OF_CONTAINER = List.of(
        "authExceptionRetryInterval", "clientId", "consumerRebalanceListener", "idleBetweenPolls", "idleEventInterval",
        "idlePartitionEventInterval", "listenerTaskExecutor", "logContainerConfig", "missingTopicsFatal",
        "monitorInterval", "noPollThreshold", "observationConvention", "observationEnabled", "pollTimeout",
        "stopImmediate");

    private final BeanFactory beans;
    private final ConsumerFactory<Object, Object> consumers;
    /** A factory with all of spring.kafka.listener.*, and with the beans that Spring Boot adds. */
    private final ConcurrentKafkaListenerContainerFactory<Object, Object> usual =
        new ConcurrentKafkaListenerContainerFactory<>();

    KafkaSettings(BeanFactory beans) {
        this.beans = beans;
        consumers = readingBytes(usualConsumers());
        var loader = KafkaSettings.class.getClassLoader();
        for (var boot : List.of(BOOT_3, BOOT_4)) {
            var name = boot + "ConcurrentKafkaListenerContainerFactoryConfigurer";
            if (!ClassUtils.isPresent(name, loader)) continue;
            var type = ClassUtils.resolveClassName(name, loader);
            var configure =
                ClassUtils.getMethod(type, "configure", ConcurrentKafkaListenerContainerFactory.class, ConsumerFactory.class);
            beans.getBeanProvider(type).ifAvailable(it -> ReflectionUtils.invokeMethod(configure, it, usual, consumers));
        }
    }

    void applyTo(ConcurrentKafkaListenerContainerFactory<Object, Object> factory) {
        factory.setConsumerFactory(consumers);
        factory.getContainerProperties().setAuthExceptionRetryInterval(AUTH_RETRY_INTERVAL);
        copy(OF_FACTORY, new DirectFieldAccessor(usual), new BeanWrapperImpl(factory)); // it has no getters
        copy(OF_CONTAINER, new BeanWrapperImpl(usual.getContainerProperties()),
            new BeanWrapperImpl(factory.getContainerProperties()));
        factory.setRecordInterceptor(KafkaInterceptors.forRecords(
            unique(new ParameterizedTypeReference<RecordInterceptor<Object, Object>>() {})));
        factory.setBatchInterceptor(KafkaInterceptors.forBatches(
            unique(new ParameterizedTypeReference<BatchInterceptor<Object, Object>>() {})));
        factory.setContainerCustomizer(unique(new ParameterizedTypeReference<
            ContainerCustomizer<Object, Object, ConcurrentMessageListenerContainer<Object, Object>>>() {}));
    }

    /** Whether spring.kafka.listener.type is batch. */
    boolean prefersBatches() {
        return Boolean.TRUE.equals(usual.isBatchListener());
    }

    /** For a listener that acknowledges. */
    AckMode manualAckMode() {
        var isImmediate = usual.getContainerProperties().getAckMode() == AckMode.MANUAL_IMMEDIATE;
        return isImmediate ? AckMode.MANUAL_IMMEDIATE : AckMode.MANUAL;
    }

    /** Among several, it is the one that listeners get by default, which Spring Boot makes from spring.kafka.*. */
    @SuppressWarnings("unchecked") // only its settings and hooks are used
    private ConsumerFactory<Object, Object> usualConsumers() {
        var unique = beans.getBeanProvider(ConsumerFactory.class).getIfUnique();
        if (unique != null) return unique;
        if (beans.containsBean(DEFAULT_FACTORY)
            && beans.getBean(DEFAULT_FACTORY) instanceof AbstractKafkaListenerContainerFactory<?, ?, ?> factory) {
            return (ConsumerFactory<Object, Object>) factory.getConsumerFactory();
        }
        throw new IllegalStateException("the inbox's listeners need one ConsumerFactory bean, or one that is @Primary");
    }

    private static ConsumerFactory<Object, Object> readingBytes(ConsumerFactory<Object, Object> theirs) {
        var settings = new HashMap<>(theirs.getConfigurationProperties());
        settings.put("key.deserializer", ByteArrayDeserializer.class);
        settings.put("value.deserializer", ByteArrayDeserializer.class);
        settings.put("enable.auto.commit", false);
        settings.put("isolation.level", "read_committed");
        settings.putIfAbsent("auto.offset.reset", "earliest");
        var ours = new DefaultKafkaConsumerFactory<Object, Object>(settings);
        ours.setBeanName("inboxConsumers"); // for the metrics, which one of the listeners registers
        theirs.getListeners().forEach(ours::addListener);
        theirs.getPostProcessors().forEach(ours::addPostProcessor);
        ours.addPostProcessor(KafkaRewind::around);
        return ours;
    }

    /** Not every version of Spring Kafka has each of them. */
    private static void copy(List<String> names, PropertyAccessor from, PropertyAccessor to) {
        for (var name : names) {
            var value = from.isReadableProperty(name) ? from.getPropertyValue(name) : null;
            if (value != null) to.setPropertyValue(name, value);
        }
    }

    private <T> T unique(ParameterizedTypeReference<T> type) {
        return beans.<T>getBeanProvider(ResolvableType.forType(type)).getIfUnique();
    }
}
