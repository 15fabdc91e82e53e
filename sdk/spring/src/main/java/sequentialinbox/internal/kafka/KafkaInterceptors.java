package sequentialinbox.internal.kafka;

import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.springframework.kafka.listener.BatchInterceptor;
import org.springframework.kafka.listener.CompositeBatchInterceptor;
import org.springframework.kafka.listener.CompositeRecordInterceptor;
import org.springframework.kafka.listener.RecordInterceptor;
import sequentialinbox.internal.consumer.Listeners;
import sequentialinbox.internal.consumer.Unstored;

/**
 * The interceptor of the starter's containers. It tells {@link Listeners} that the inbox may throw in the container's
 * thread, because the record is then repeated, and tells {@link Unstored} and {@link Polls} when the listener
 * gets new records.
 *
 * <p>The application's own interceptor runs too, but cannot drop a record. It was written for what the application's
 * deserializer returns, so it might drop every record here, where all values are bytes.
 */
@SuppressWarnings("unchecked") // an anonymous class does not inherit @SafeVarargs
final class KafkaInterceptors implements RecordInterceptor<Object, Object>, BatchInterceptor<Object, Object> {
    private KafkaInterceptors() {}

    static RecordInterceptor<Object, Object> forRecords(RecordInterceptor<Object, Object> theirs) {
        if (theirs == null) return new KafkaInterceptors();
        return new CompositeRecordInterceptor<>(new KafkaInterceptors(), theirs) {
            @Override
            public ConsumerRecord<Object, Object> intercept(
                    ConsumerRecord<Object, Object> record, Consumer<Object, Object> consumer) {
                var result = super.intercept(record, consumer);
                return result == null ? record : result;
            }
        };
    }

    static BatchInterceptor<Object, Object> forBatches(BatchInterceptor<Object, Object> theirs) {
        if (theirs == null) return new KafkaInterceptors();
        return new CompositeBatchInterceptor<>(new KafkaInterceptors(), theirs) {
            @Override
            public ConsumerRecords<Object, Object> intercept(
                    ConsumerRecords<Object, Object> records, Consumer<Object, Object> consumer) {
                var result = super.intercept(records, consumer);
                return result == null || result.count() < records.count() ? records : result;
            }
        };
    }

    @Override
    public void setupThreadState(Consumer<?, ?> consumer) {
        Listeners.setRepeated(true);
    }

    @Override
    public ConsumerRecord<Object, Object> intercept(
            ConsumerRecord<Object, Object> record, Consumer<Object, Object> consumer) {
        Unstored.begin();
        Polls.onRecord(KafkaRecords.name(record));
        return record;
    }

    @Override
    public ConsumerRecords<Object, Object> intercept(
            ConsumerRecords<Object, Object> records, Consumer<Object, Object> consumer) {
        Unstored.begin();
        return records;
    }

    /** If the listener has left its thread interrupted, the pause before the repeat would end at once. */
    @Override
    public void failure(ConsumerRecord<Object, Object> record, Exception error, Consumer<Object, Object> consumer) {
        Thread.interrupted();
    }

    @Override
    public void failure(ConsumerRecords<Object, Object> records, Exception error, Consumer<Object, Object> consumer) {
        Thread.interrupted();
    }

    @Override
    public void clearThreadState(Consumer<?, ?> consumer) {
        Listeners.setRepeated(false);
        Unstored.end();
        // An interrupt does not stop a container. Each further poll would fail at once, and set the flag again.
        Thread.interrupted();
    }
}
