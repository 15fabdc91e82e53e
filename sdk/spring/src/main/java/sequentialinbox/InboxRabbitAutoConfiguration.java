package sequentialinbox;

import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.context.annotation.Bean;
import sequentialinbox.internal.rabbit.RabbitStops;

/** Lets the listeners of Spring AMQP that use the inbox stop without breaking the order of their queues. */
@AutoConfiguration
@ConditionalOnClass(AbstractMessageListenerContainer.class)
public class InboxRabbitAutoConfiguration {
    InboxRabbitAutoConfiguration() {}

    @Bean
    static RabbitStops sequentialInboxRabbitStops() {
        return new RabbitStops();
    }
}
