package sequentialinbox.internal.rabbit;

import org.springframework.amqp.rabbit.config.AbstractRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.config.ContainerCustomizer;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import sequentialinbox.internal.inbox.Library;

/** Reads a setting of Spring AMQP that has a setter, but no getter. */
final class SpringAmqpInternals {
    private static final String CUSTOMIZER = "containerCustomizer";

    private SpringAmqpInternals() {}

    static void check() {
        new Library("Spring AMQP").check(
            () -> Library.field(AbstractRabbitListenerContainerFactory.class, CUSTOMIZER, ContainerCustomizer.class));
    }

    /** Returns null if it has none. */
    @SuppressWarnings("unchecked") // the field has the type of the setter's parameter
    static <C extends AbstractMessageListenerContainer> ContainerCustomizer<C> customizer(
            AbstractRabbitListenerContainerFactory<C> factory) {
        return Library.read(factory, CUSTOMIZER, ContainerCustomizer.class);
    }
}
