package sequentialinbox;

import static sequentialinbox.Log.log;

import java.lang.reflect.Method;
import java.util.List;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.core.KotlinDetector;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.KafkaListenerEndpoint;
import org.springframework.kafka.config.MethodKafkaListenerEndpoint;
import org.springframework.kafka.config.MultiMethodKafkaListenerEndpoint;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties.AckMode;
import org.springframework.kafka.listener.KafkaListenerErrorHandler;
import org.springframework.kafka.listener.ManualAckListenerErrorHandler;
import org.springframework.kafka.listener.adapter.AdapterUtils;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.scheduling.annotation.Async;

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
        var asynchronous = methods(endpoint).stream().filter(KafkaContainers::isAsynchronous).toList();
        asynchronous.forEach(it -> log.warn(
            "the listener {}.{} is asynchronous, so an outage can lose its records: let it call the inbox in its own thread,"
                + " and return void", it.getDeclaringClass().getName(), it.getName()));
        // Spring cannot repeat the record of an asynchronous listener, so only its own errorHandler can still save that.
        if (asynchronous.isEmpty() && endpoint instanceof MethodKafkaListenerEndpoint<?, ?> annotated) limitErrorHandler(annotated);
        var properties = super.createContainerInstance(endpoint).getContainerProperties();
        return new KafkaContainer(getConsumerFactory(), properties, started);
    }

    /**
     * The {@code errorHandler} of a {@code @KafkaListener} runs before the container's error handler, and Spring
     * acknowledges the records if it returns. It therefore gets only the listener's own errors.
     */
    private static void limitErrorHandler(MethodKafkaListenerEndpoint<?, ?> endpoint) {
        var field = new DirectFieldAccessor(endpoint).getPropertyValue("errorHandler"); // it has no getter
        if (!(field instanceof KafkaListenerErrorHandler theirs)) return;
        ManualAckListenerErrorHandler limited = (message, error, consumer, acknowledgment) -> {
            if (Unstored.mustRepeat(error)) throw error;
            return theirs.handleError(message, error, consumer, acknowledgment);
        };
        endpoint.setErrorHandler(limited);
    }

    /**
     * Spring acknowledges the record of such a listener even if its work fails. It is not refused, because services with
     * one work for as long as their database does.
     */
    private static boolean isAsynchronous(Method listener) {
        var result = listener.getReturnType();
        return Future.class.isAssignableFrom(result) || CompletionStage.class.isAssignableFrom(result)
            || AdapterUtils.isAsyncReply(result) || KotlinDetector.isSuspendingFunction(listener)
            || AnnotatedElementUtils.hasAnnotation(listener, Async.class);
    }

    /**
     * Chooses the acknowledgment mode by whether the listener has an Acknowledgment parameter, and not by the
     * application's setting. In a manual mode, a listener without that parameter would never commit an offset.
     */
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
