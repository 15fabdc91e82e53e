package sequentialinbox;

import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.springframework.kafka.listener.BatchInterceptor;
import org.springframework.kafka.listener.CompositeBatchInterceptor;
import org.springframework.kafka.listener.CompositeRecordInterceptor;
import org.springframework.kafka.listener.RecordInterceptor;

/**
 * Tells {@link Listeners} that an exception is safe in the threads of our containers. The application's interceptor runs
 * too, but cannot drop a record: like a filter, it was written for what its own deserializer returns.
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
        Unstored.begin(1);
        return record;
    }

    @Override
    public ConsumerRecords<Object, Object> intercept(
            ConsumerRecords<Object, Object> records, Consumer<Object, Object> consumer) {
        Unstored.begin(records.count());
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
