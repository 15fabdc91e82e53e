package sequentialinbox;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.util.Assert;
import sequentialinbox.internal.kafka.FactoriesByName;
import sequentialinbox.internal.kafka.KafkaContainers;
import sequentialinbox.internal.kafka.KafkaRecords;
import sequentialinbox.internal.kafka.KafkaSettings;
import sequentialinbox.internal.kafka.StartedListeners;

/**
 * Creates the container factories inboxListeners and inboxBatchListeners, if the application has Spring Kafka. They are
 * created only for code that names them, and are never injected by type.
 */
@AutoConfiguration(afterName = "org.springframework.boot.kafka.autoconfigure.KafkaAutoConfiguration")
@ConditionalOnClass(ConcurrentKafkaListenerContainerFactory.class)
@Lazy(false)
public class InboxKafkaAutoConfiguration {
    InboxKafkaAutoConfiguration(@Value("${inbox.id-header:id}") String idHeader) {
        Assert.hasLength(idHeader, "inbox.id-header must not be empty");
        KafkaRecords.setIdHeader(idHeader);
    }

    @Bean
    static FactoriesByName sequentialInboxFactoriesByName() {
        return new FactoriesByName();
    }

    @Bean
    StartedListeners sequentialInboxStartedListeners() {
        return new StartedListeners();
    }

    /**
     * The factory for listeners that take one record. Its containers read bytes, and repeat a record until the listener
     * returns.
     */
    @Bean(defaultCandidate = false)
    @Lazy
    @ConditionalOnMissingBean(name = "inboxListeners")
    ConcurrentKafkaListenerContainerFactory<Object, Object> inboxListeners(BeanFactory beans) {
        return new KafkaContainers(new KafkaSettings(beans), beans.getBean(StartedListeners.class));
    }

    /** Like inboxListeners, but for listeners that take all records of a Kafka poll as a list. */
    @Bean(defaultCandidate = false)
    @Lazy
    @ConditionalOnMissingBean(name = "inboxBatchListeners")
    ConcurrentKafkaListenerContainerFactory<Object, Object> inboxBatchListeners(BeanFactory beans) {
        var factory = new KafkaContainers(new KafkaSettings(beans), beans.getBean(StartedListeners.class));
        factory.setBatchListener(true);
        return factory;
    }
}
