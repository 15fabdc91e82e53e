package sequentialinbox.internal.kafka;

import java.lang.reflect.Method;
import java.lang.reflect.Parameter;
import java.lang.reflect.Type;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.springframework.kafka.listener.adapter.ConsumerRecordMetadata;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.kafka.support.converter.RecordMessageConverter;
import org.springframework.messaging.Message;
import org.springframework.messaging.MessageHeaders;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.messaging.handler.annotation.Headers;

/**
 * Spring converts a record's payload also for a listener that takes only the record and some of its headers. A payload
 * that the application's converter refuses would then block its partition, although nobody needs the result.
 */
final class KafkaConverters {
    private static final Set<Class<?>> NOT_PAYLOADS = Set.of(
        Acknowledgment.class, Consumer.class, ConsumerRecord.class, ConsumerRecordMetadata.class, MessageHeaders.class);

    private KafkaConverters() {}

    static boolean takesPayload(Method listener) {
        return Stream.of(listener.getParameters()).anyMatch(KafkaConverters::isPayload);
    }

    private static boolean isPayload(Parameter parameter) {
        return !NOT_PAYLOADS.contains(parameter.getType())
            && !parameter.isAnnotationPresent(Header.class) && !parameter.isAnnotationPresent(Headers.class);
    }

    /** Converts only the headers of a record that the application's converter refuses. */
    record Lenient(RecordMessageConverter theirs) implements RecordMessageConverter {
        @Override
        public Message<?> toMessage(ConsumerRecord<?, ?> record, Object acknowledgment, Object consumer, Type type) {
            try {
                return theirs.toMessage(record, acknowledgment, consumer, type);
            } catch (RuntimeException _) {
                return theirs.toMessage(withoutValue(record), acknowledgment, consumer, type);
            }
        }

        @Override
        public ProducerRecord<?, ?> fromMessage(Message<?> message, String defaultTopic) {
            return theirs.fromMessage(message, defaultTopic);
        }
    }

    private static ConsumerRecord<?, ?> withoutValue(ConsumerRecord<?, ?> it) {
        return new ConsumerRecord<>(it.topic(), it.partition(), it.offset(), it.timestamp(), it.timestampType(),
            it.serializedKeySize(), ConsumerRecord.NULL_SIZE, it.key(), null, it.headers(), Optional.empty());
    }
}
