package sequentialinbox.internal.rabbit;

import org.springframework.amqp.core.AcknowledgeMode;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessagePostProcessor;
import org.springframework.amqp.rabbit.config.AbstractRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.beans.factory.config.BeanPostProcessor;
import sequentialinbox.internal.consumer.Listeners;
import sequentialinbox.internal.processing.ListenerThreads;

/**
 * Keeps the order of a RabbitMQ queue in a rolling deployment. By default, a container that stops cancels its
 * subscription, and then finishes what it has prefetched. RabbitMQ activates the next consumer at the cancellation, and
 * that one overtakes those messages. With forceStop, the container closes its channel after the current message instead,
 * which returns the others to the front of the queue.
 *
 * <p>Only a container whose listener has called the inbox gets that setting. Other listeners may not expect redeliveries.
 */
public final class RabbitStops implements BeanPostProcessor {
    public RabbitStops() {
        SpringAmqpInternals.check();
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof AbstractRabbitListenerContainerFactory<?> factory) observeContainersOf(factory);
        if (bean instanceof AbstractMessageListenerContainer container) observe(container);
        return bean;
    }

    private static <C extends AbstractMessageListenerContainer> void observeContainersOf(
            AbstractRabbitListenerContainerFactory<C> factory) {
        var theirs = SpringAmqpInternals.customizer(factory);
        factory.setContainerCustomizer(container -> {
            if (theirs != null) theirs.configure(container);
            observe(container);
        });
    }

    private static void observe(AbstractMessageListenerContainer container) {
        container.addAfterReceivePostProcessors(new Observer(container));
    }

    /** Runs in the listener's thread before each message. Spring AMQP has no other way to tell a thread's container. */
    private static final class Observer implements MessagePostProcessor {
        private final AbstractMessageListenerContainer container;
        private volatile boolean usesInbox;

        Observer(AbstractMessageListenerContainer container) {
            this.container = container;
        }

        @Override
        public Message postProcessMessage(Message message) {
            Listeners.atNextCall(this::onCall);
            return message;
        }

        private void onCall() {
            // The thread may belong to a shared executor, and have gone on to another task.
            if (usesInbox || !ListenerThreads.isListener()) return;
            usesInbox = true;
            // Without acknowledgments, RabbitMQ would not deliver the prefetched messages again.
            if (container.getAcknowledgeMode() != AcknowledgeMode.NONE) container.setForceStop(true);
        }
    }
}
