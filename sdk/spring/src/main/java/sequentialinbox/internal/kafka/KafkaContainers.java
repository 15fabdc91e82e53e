package sequentialinbox.internal.kafka;

import java.lang.reflect.Method;
import java.util.List;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.springframework.aop.support.AopUtils;
import org.springframework.core.KotlinDetector;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.KafkaListenerEndpoint;
import org.springframework.kafka.config.MethodKafkaListenerEndpoint;
import org.springframework.kafka.config.MultiMethodKafkaListenerEndpoint;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties.AckMode;
import org.springframework.kafka.listener.ManualAckListenerErrorHandler;
import org.springframework.kafka.listener.adapter.AdapterUtils;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.scheduling.annotation.Async;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import sequentialinbox.internal.consumer.Unstored;

/** Makes containers that repeat a record until its listener returns, whatever else the application has configured. */
public final class KafkaContainers extends ConcurrentKafkaListenerContainerFactory<Object, Object> {
    private final KafkaSettings settings;
    private final StartedListeners started;

    public KafkaContainers(KafkaSettings settings, StartedListeners started) {
        this.settings = settings;
        this.started = started;
        settings.applyTo(this);
    }

    /** An endpoint gets its converter from a field of the factory, so that field is replaced for the time of the call. */
    @Override
    public synchronized ConcurrentMessageListenerContainer<Object, Object> createListenerContainer(KafkaListenerEndpoint endpoint) {
        var converter = SpringKafkaInternals.converter(this);
        if (converter == null || methods(endpoint).isEmpty()
            || methods(endpoint).stream().anyMatch(KafkaConverters::takesPayload)) return super.createListenerContainer(endpoint);
        setRecordMessageConverter(new KafkaConverters.Lenient(converter));
        try {
            return super.createListenerContainer(endpoint);
        } finally {
            setRecordMessageConverter(converter);
        }
    }

    @Override
    protected ConcurrentMessageListenerContainer<Object, Object> createContainerInstance(KafkaListenerEndpoint endpoint) {
        if (settings.prefersBatches() && takes(endpoint, Iterable.class) && endpoint.getBatchListener() == null) {
            ((MethodKafkaListenerEndpoint<?, ?>) endpoint).setBatchListener(true);
        }
        if (endpoint instanceof MethodKafkaListenerEndpoint<?, ?> annotated) {
            refuseAsynchronous(annotated);
            limitErrorHandler(annotated);
        }
        var properties = super.createContainerInstance(endpoint).getContainerProperties();
        return new KafkaContainer(getConsumerFactory(), properties, started);
    }

    /**
     * The {@code errorHandler} of a {@code @KafkaListener} runs before the container's error handler, and Spring
     * acknowledges the records if it returns. It therefore gets only the listener's own errors.
     */
    private static void limitErrorHandler(MethodKafkaListenerEndpoint<?, ?> endpoint) {
        var theirs = SpringKafkaInternals.errorHandler(endpoint);
        if (theirs == null) return;
        ManualAckListenerErrorHandler limited = (message, error, consumer, acknowledgment) -> {
            if (Unstored.mustRepeat(error)) throw error;
            return theirs.handleError(message, error, consumer, acknowledgment);
        };
        endpoint.setErrorHandler(limited);
    }

    /** Spring acknowledges the record of such a listener even if its work fails. */
    private static void refuseAsynchronous(MethodKafkaListenerEndpoint<?, ?> endpoint) {
        var isOnClass = AnnotatedElementUtils.hasAnnotation(AopUtils.getTargetClass(endpoint.getBean()), Async.class);
        for (var listener : methods(endpoint)) {
            Assert.state(!isOnClass && !isAsynchronous(listener), () -> "the listener "
                + ClassUtils.getQualifiedMethodName(listener) + " is asynchronous, so an outage would lose its records:"
                + " let it call the inbox in its own thread, and return void");
        }
    }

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
