package sequentialinbox.internal.kafka;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.PropertyAccessor;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.kafka.autoconfigure.ConcurrentKafkaListenerContainerFactoryConfigurer;
import org.springframework.core.ParameterizedTypeReference;
import org.springframework.core.ResolvableType;
import org.springframework.kafka.config.AbstractKafkaListenerContainerFactory;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.ContainerCustomizer;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.ConsumerPostProcessor;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.BatchInterceptor;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties.AckMode;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.util.ClassUtils;

/**
 * What the starter's container factories inherit from the application. The application's settings are meant for its
 * other listeners, and some would make a container skip records, so only the settings that are listed here are copied.
 */
public final class KafkaSettings {
    /** An application can have Spring Kafka without Spring Boot's module for it, and declare the factories itself. */
    private static final boolean HAS_BOOT_MODULE = ClassUtils.isPresent(
        "org.springframework.boot.kafka.autoconfigure.KafkaAutoConfiguration", KafkaSettings.class.getClassLoader());
    private static final String DEFAULT_FACTORY = "kafkaListenerContainerFactory";
    /**
     * Without an authExceptionRetryInterval, one refused login or ACL stops a container for good. The application's own
     * interval overrides this one.
     */
    private static final Duration AUTH_RETRY_INTERVAL = Duration.ofSeconds(1);
    private static final List<String> OF_CONTAINER = List.of(
        "authExceptionRetryInterval", "clientId", "consumerRebalanceListener", "idleBetweenPolls", "idleEventInterval",
        "idlePartitionEventInterval", "listenerTaskExecutor", "logContainerConfig", "missingTopicsFatal",
        "monitorInterval", "noPollThreshold", "observationConvention", "observationEnabled", "pollTimeout",
        "stopImmediate");

    private final BeanFactory beans;
    private final ConsumerFactory<Object, Object> consumers;
    /**
     * A factory that Spring Boot has configured as it does its default one, with all of spring.kafka.listener.* and
     * with the application's beans. It makes no containers: the inherited settings are copied from it.
     */
    private final ConcurrentKafkaListenerContainerFactory<Object, Object> usual =
        new ConcurrentKafkaListenerContainerFactory<>();

    public KafkaSettings(BeanFactory beans) {
        SpringKafkaInternals.check();
        KafkaClientInternals.check();
        this.beans = beans;
        consumers = readingBytes(usualConsumers());
        if (HAS_BOOT_MODULE) {
            beans.getBeanProvider(ConcurrentKafkaListenerContainerFactoryConfigurer.class)
                .ifAvailable(it -> it.configure(usual, consumers));
        }
    }

    void applyTo(ConcurrentKafkaListenerContainerFactory<Object, Object> factory) {
        factory.setConsumerFactory(consumers);
        factory.getContainerProperties().setAuthExceptionRetryInterval(AUTH_RETRY_INTERVAL);
        new BeanWrapperImpl(factory).setPropertyValues(SpringKafkaInternals.inheritedSettings(usual));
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

    /** The acknowledgment mode for a listener that has an Acknowledgment parameter. */
    AckMode manualAckMode() {
        var isImmediate = usual.getContainerProperties().getAckMode() == AckMode.MANUAL_IMMEDIATE;
        return isImmediate ? AckMode.MANUAL_IMMEDIATE : AckMode.MANUAL;
    }

    /**
     * Returns the application's ConsumerFactory. If it has several and none is primary, this is the one of the default
     * container factory, which Spring Boot makes from spring.kafka.*.
     */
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
        // Micrometer's listener, which is among those copied below, tags the consumers' metrics with this name.
        ours.setBeanName("inboxConsumers");
        theirs.getListeners().forEach(ours::addListener);
        var postProcessors = List.copyOf(theirs.getPostProcessors());
        ours.addPostProcessor(it -> guarded(it, postProcessors));
        return ours;
    }

    /** Applies the application's post-processors, and then wraps the consumer, so that its offsets skip no record. */
    @SuppressWarnings("unchecked")
    private static Consumer<Object, Object> guarded(
            Consumer<Object, Object> unwrapped, List<ConsumerPostProcessor<Object, Object>> postProcessors) {
        var consumer = unwrapped;
        for (var postProcessor : postProcessors) consumer = postProcessor.apply(consumer);
        var proxies = new ProxyFactory(consumer);
        proxies.addAdvice(new KafkaReading(consumer));
        proxies.addAdvice(new KafkaRewind(consumer));
        proxies.addAdvice(new KafkaMarkers(consumer));
        proxies.addAdvice(new KafkaNewTopics(consumer, KafkaClientInternals.topicIds(unwrapped)));
        return (Consumer<Object, Object>) proxies.getProxy(consumer.getClass().getClassLoader());
    }

    /** Copies the settings that have a value. */
    private static void copy(List<String> names, PropertyAccessor from, PropertyAccessor to) {
        for (var name : names) {
            var value = from.getPropertyValue(name);
            if (value != null) to.setPropertyValue(name, value);
        }
    }

    private <T> T unique(ParameterizedTypeReference<T> type) {
        return beans.<T>getBeanProvider(ResolvableType.forType(type)).getIfUnique();
    }
}
