package sequentialinbox;

import java.lang.reflect.Method;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.KafkaListenerEndpoint;
import org.springframework.kafka.config.MethodKafkaListenerEndpoint;
import org.springframework.kafka.config.MultiMethodKafkaListenerEndpoint;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties.AckMode;
import org.springframework.kafka.support.Acknowledgment;

/** Makes containers that repeat a record until its listener returns, whatever else the application has configured. */
final class KafkaContainers extends ConcurrentKafkaListenerContainerFactory<Object, Object> {
    private final KafkaSettings settings;
    private final StartedListeners started;

    KafkaContainers(KafkaSettings settings, StartedListeners started) {
        this.settings = settings;
        this.started = started;
        settings.applyTo(this);
    }

    @Override
    protected ConcurrentMessageListenerContainer<Object, Object> createContainerInstance(KafkaListenerEndpoint endpoint) {
        if (settings.prefersBatches() && takes(endpoint, Iterable.class) && endpoint.getBatchListener() == null) {
            ((MethodKafkaListenerEndpoint<?, ?>) endpoint).setBatchListener(true);
        }
        var properties = super.createContainerInstance(endpoint).getContainerProperties();
        return new KafkaContainer(getConsumerFactory(), properties, started);
    }

    /** The listener's signature decides who acknowledges. With the other mode, no offset would ever be committed. */
    @Override
    protected void customizeContainer(
            ConcurrentMessageListenerContainer<Object, Object> container, KafkaListenerEndpoint endpoint) {
        super.customizeContainer(container, endpoint);
        var properties = container.getContainerProperties();
        if (!takes(endpoint, Acknowledgment.class)) {
            properties.setAckMode(AckMode.BATCH);
        } else if (properties.getAckMode() != AckMode.MANUAL_IMMEDIATE) {
            properties.setAckMode(settings.manualAckMode());
        }
    }

    private static boolean takes(KafkaListenerEndpoint endpoint, Class<?> parameter) {
        return methods(endpoint).stream().flatMap(it -> Stream.of(it.getParameterTypes()))
            .anyMatch(parameter::isAssignableFrom);
    }

    private static List<Method> methods(KafkaListenerEndpoint endpoint) {
        if (endpoint instanceof MultiMethodKafkaListenerEndpoint<?, ?> several) return several.getMethods();
        return endpoint instanceof MethodKafkaListenerEndpoint<?, ?> one ? List.of(one.getMethod()) : List.of();
    }
}
