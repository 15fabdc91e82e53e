package sequentialinbox.internal.kafka;

import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;

/**
 * A listener container that repeats a record until its listener returns. The health indicator asks it whether it has
 * died.
 */
final class KafkaContainer extends ConcurrentMessageListenerContainer<Object, Object>
        implements StartedListeners.Listener {
    private final StartedListeners started;

    KafkaContainer(
            ConsumerFactory<? super Object, ? super Object> consumers, ContainerProperties properties,
            StartedListeners started) {
        super(consumers, properties);
        this.started = started;
    }

    /**
     * Enforces the settings that keep Spring from skipping a record. That happens at each start, because Spring's retry
     * topics replace the error handler after the factory has returned the container.
     */
    @Override
    @SuppressWarnings("removal")
    protected void doStart() {
        setCommonErrorHandler(new RepeatForever());
        getContainerProperties().setAsyncAcks(false);
        // With a transaction manager, Spring would skip a record after ten rollbacks, whatever the error handler.
        getContainerProperties().setKafkaAwareTransactionManager(null);
        getContainerProperties().setTransactionManager(null);
        super.doStart();
        started.add(this);
    }

    @Override
    protected void doStop(Runnable callback, boolean isOnPurpose) {
        if (isOnPurpose) started.remove(this);
        super.doStop(callback, isOnPurpose);
    }

    /**
     * Makes the health indicator forget the container. Spring does not call doStop() for one that has already stopped
     * after an error.
     */
    @Override
    public void destroy() {
        started.remove(this);
        super.destroy();
    }

    @Override
    public String name() {
        return getListenerId() != null ? getListenerId() : getGroupId();
    }

    @Override
    public boolean hasDied() {
        return !isInExpectedState();
    }
}
