package sequentialinbox.internal.kafka;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.MethodKafkaListenerEndpoint;
import org.springframework.kafka.listener.KafkaListenerErrorHandler;
import org.springframework.kafka.support.converter.RecordMessageConverter;
import sequentialinbox.internal.inbox.Library;

/** Reads the settings of Spring Kafka that have a setter, but no getter. */
final class SpringKafkaInternals {
    private static final String CONVERTER = "recordMessageConverter";
    private static final String ERROR_HANDLER = "errorHandler";
    /** The settings of a container factory that the starter's factories inherit. */
    private static final List<String> INHERITED = List.of(
        "autoStartup", "batchMessageConverter", "changeConsumerThreadName", "concurrency", "kafkaAdmin", CONVERTER,
        "replyTemplate", "threadNameSupplier");

    private SpringKafkaInternals() {}

    static void check() {
        new Library("Spring Kafka").check(() -> {
            INHERITED.forEach(it -> Library.field(ConcurrentKafkaListenerContainerFactory.class, it, Object.class));
            var _ = Library.field(ConcurrentKafkaListenerContainerFactory.class, CONVERTER, RecordMessageConverter.class);
            var _ = Library.field(MethodKafkaListenerEndpoint.class, ERROR_HANDLER, KafkaListenerErrorHandler.class);
        });
    }

    /** Returns those that have a value, by their names. */
    static Map<String, Object> inheritedSettings(ConcurrentKafkaListenerContainerFactory<?, ?> factory) {
        var settings = new HashMap<String, Object>();
        INHERITED.forEach(name -> settings.compute(name, (_, _) -> Library.read(factory, name, Object.class)));
        return settings;
    }

    /** Returns null if it has none. */
    static RecordMessageConverter converter(ConcurrentKafkaListenerContainerFactory<?, ?> factory) {
        return Library.read(factory, CONVERTER, RecordMessageConverter.class);
    }

    /** Returns null if it has none. */
    static KafkaListenerErrorHandler errorHandler(MethodKafkaListenerEndpoint<?, ?> endpoint) {
        return Library.read(endpoint, ERROR_HANDLER, KafkaListenerErrorHandler.class);
    }
}
