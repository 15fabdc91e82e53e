package sequentialinbox;

import java.util.HashMap;
import java.util.List;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.BatchInterceptor;
import org.springframework.kafka.listener.CompositeBatchInterceptor;
import org.springframework.kafka.listener.CompositeRecordInterceptor;
import org.springframework.kafka.listener.ContainerProperties.AckMode;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Creates the container factories inboxListeners and inboxBatchListeners, if the application has Spring Kafka. */
@AutoConfiguration(afterName = {
    InboxKafkaAutoConfiguration.BOOT_3 + "KafkaAutoConfiguration",
    InboxKafkaAutoConfiguration.BOOT_4 + "KafkaAutoConfiguration"})
@ConditionalOnClass(ConcurrentKafkaListenerContainerFactory.class)
@Lazy(false)
public class InboxKafkaAutoConfiguration {
    static final String BOOT_3 = "org.springframework.boot.autoconfigure.kafka.";
    static final String BOOT_4 = "org.springframework.boot.kafka.autoconfigure.";

    InboxKafkaAutoConfiguration(@Value("${inbox.id-header:id}") String idHeader) {
        Assert.hasLength(idHeader, "inbox.id-header must not be empty");
        KafkaRecords.setIdHeader(idHeader);
    }

    /** It reads bytes, and repeats a record until the listener returns. */
    @Bean
    @ConditionalOnMissingBean(name = "inboxListeners")
    @ConditionalOnSingleCandidate(ConsumerFactory.class)
    ConcurrentKafkaListenerContainerFactory<Object, Object> inboxListeners(
            ConsumerFactory<?, ?> defaults, ObjectProvider<RecordInterceptor<Object, Object>> interceptors,
            BeanFactory beans) {
        var factory = factory(defaults, beans);
        var theirs = interceptors.getIfUnique();
        factory.setRecordInterceptor(
            theirs == null ? new MarkAsRepeated() : new CompositeRecordInterceptor<>(new MarkAsRepeated(), theirs));
        return factory;
    }

    /** The same for a listener that gets all records of a poll. */
    @Bean
    @ConditionalOnMissingBean(name = "inboxBatchListeners")
    @ConditionalOnSingleCandidate(ConsumerFactory.class)
    ConcurrentKafkaListenerContainerFactory<Object, Object> inboxBatchListeners(
            ConsumerFactory<?, ?> defaults, ObjectProvider<BatchInterceptor<Object, Object>> interceptors,
            BeanFactory beans) {
        var factory = factory(defaults, beans);
        factory.setBatchListener(true);
        var theirs = interceptors.getIfUnique();
        factory.setBatchInterceptor(
            theirs == null ? new MarkAsRepeated() : new CompositeBatchInterceptor<>(new MarkAsRepeated(), theirs));
        return factory;
    }

    private static ConcurrentKafkaListenerContainerFactory<Object, Object> factory(
            ConsumerFactory<?, ?> defaults, BeanFactory beans) {
        var factory = new ConcurrentKafkaListenerContainerFactory<Object, Object>();
        factory.setConsumerFactory(consumers(defaults));
        applyListenerProperties(factory, beans);
        factory.setCommonErrorHandler(new RepeatForever());
        factory.getContainerProperties().setAckMode(AckMode.BATCH);
        // After the rollback of a Kafka transaction, Spring skips a record after ten tries, whatever the error handler.
        factory.getContainerProperties().setKafkaAwareTransactionManager(null);
        return factory;
    }

    private static ConsumerFactory<Object, Object> consumers(ConsumerFactory<?, ?> defaults) {
        var settings = new HashMap<>(defaults.getConfigurationProperties());
        settings.put("key.deserializer", ByteArrayDeserializer.class);
        settings.put("value.deserializer", ByteArrayDeserializer.class);
        settings.put("enable.auto.commit", false);
        settings.put("isolation.level", "read_committed");
        settings.putIfAbsent("auto.offset.reset", "earliest");
        return new DefaultKafkaConsumerFactory<>(settings);
    }

    /** Applies spring.kafka.listener.* with Spring Boot's configurer, whose package depends on its version. */
    private static void applyListenerProperties(ConcurrentKafkaListenerContainerFactory<?, ?> factory, BeanFactory beans) {
        var loader = InboxKafkaAutoConfiguration.class.getClassLoader();
        for (var boot : List.of(BOOT_3, BOOT_4)) {
            var name = boot + "ConcurrentKafkaListenerContainerFactoryConfigurer";
            if (!ClassUtils.isPresent(name, loader)) continue;
            var type = ClassUtils.resolveClassName(name, loader);
            var configure =
                ClassUtils.getMethod(type, "configure", ConcurrentKafkaListenerContainerFactory.class, ConsumerFactory.class);
            beans.getBeanProvider(type).ifAvailable(
                configurer -> ReflectionUtils.invokeMethod(configure, configurer, factory, factory.getConsumerFactory()));
        }
    }

    /** Tells {@link KafkaListeners} that an exception is safe in this container's threads. */
    private static final class MarkAsRepeated
            implements RecordInterceptor<Object, Object>, BatchInterceptor<Object, Object> {
        @Override
        public void setupThreadState(Consumer<?, ?> consumer) {
            KafkaListeners.setRepeated(true);
        }

        @Override
        public ConsumerRecord<Object, Object> intercept(
                ConsumerRecord<Object, Object> record, Consumer<Object, Object> consumer) {
            return record;
        }

        @Override
        public ConsumerRecords<Object, Object> intercept(
                ConsumerRecords<Object, Object> records, Consumer<Object, Object> consumer) {
            return records;
        }

        @Override
        public void clearThreadState(Consumer<?, ?> consumer) {
            KafkaListeners.setRepeated(false);
        }
    }
}
