package sequentialinbox;

import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;

/** Repeats a record until its listener returns, and tells the health indicator if it has died. */
final class KafkaContainer extends ConcurrentMessageListenerContainer<Object, Object>
        implements StartedListeners.Listener {
    private final StartedListeners started;

    KafkaContainer(
            ConsumerFactory<? super Object, ? super Object> consumers, ContainerProperties properties,
            StartedListeners started) {
        super(consumers, properties);
        this.started = started;
    }

    /** Retry topics replace the error handler after the factory has returned the container. */
    @Override
    @SuppressWarnings("removal")
    protected void doStart() {
        setCommonErrorHandler(new RepeatForever());
        getContainerProperties().setAsyncAcks(false);
        // After a rollback, Spring skips a record after ten tries, whatever the error handler.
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

    /** Spring does not call doStop() for a container that has already stopped after an error. */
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
