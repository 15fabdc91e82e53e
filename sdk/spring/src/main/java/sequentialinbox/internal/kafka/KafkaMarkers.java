package sequentialinbox.internal.kafka;

import static sequentialinbox.internal.inbox.Log.log;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.TimeoutException;

/**
 * Commits the offset behind the markers of a transactional producer. The container commits only the offset after the
 * last record, which is that of a marker. Once retention has deleted the marker, that offset is invalid, and with
 * auto.offset.reset=latest a restart would skip records. Spring's fixTxOffsets would also commit the records that a
 * listener has not acknowledged. Only the container's thread polls and commits, so the fields need no lock.
 */
final class KafkaMarkers implements MethodInterceptor {
    private final Consumer<?, ?> consumer;
    /** For each partition with unfinished records, the offset whose commit finishes them. */
    private final Map<TopicPartition, Long> unfinished = new HashMap<>();
    /** The committed offsets of the partitions whose records are all finished. */
    private final Map<TopicPartition, Long> finished = new HashMap<>();
    /** The partitions of the last poll. Their next records will probably move their offsets anyway. */
    private Set<TopicPartition> busy = Set.of();

    KafkaMarkers(Consumer<?, ?> consumer) {
        this.consumer = consumer;
    }

    @Override
    public Object invoke(MethodInvocation call) throws Throwable {
        return switch (call.getMethod().getName()) {
            case "poll" -> poll(call);
            case "commitSync" -> commit(call);
            case "unsubscribe" -> leave(call);
            default -> call.proceed();
        };
    }

    private Object poll(MethodInvocation call) throws Throwable {
        // After the poll, an exception would lose its records.
        commitPositions();
        var records = (ConsumerRecords<?, ?>) call.proceed();
        busy = records.partitions();
        for (var partition : busy) {
            var ofPartition = records.records(partition);
            if (ofPartition.isEmpty()) continue; // a ConsumerInterceptor has removed them
            unfinished.put(partition, ofPartition.getLast().offset() + 1);
            finished.remove(partition);
        }
        return records;
    }

    /** The container stops, so no next record will move an offset. */
    private Object leave(MethodInvocation call) throws Throwable {
        busy = Set.of();
        try {
            commitPositions();
        } catch (RuntimeException error) {
            // After an exception, the container would not close its consumer.
            log.debug("cannot commit the offsets behind the markers", error);
        }
        return call.proceed();
    }

    private Object commit(MethodInvocation call) throws Throwable {
        var result = call.proceed();
        if (call.getArguments().length > 0 && call.getArguments()[0] instanceof Map<?, ?> offsets) {
            offsets.forEach((partition, next) -> onCommit((TopicPartition) partition, ((OffsetAndMetadata) next).offset()));
        }
        return result;
    }

    private void onCommit(TopicPartition partition, long offset) {
        if (unfinished.remove(partition, offset)) finished.put(partition, offset);
    }

    private void commitPositions() {
        finished.keySet().retainAll(consumer.assignment());
        var due = new HashMap<TopicPartition, OffsetAndMetadata>();
        finished.forEach((partition, committed) -> {
            var position = busy.contains(partition) ? committed : positionOr(committed, partition);
            if (position > committed) due.put(partition, new OffsetAndMetadata(position));
        });
        if (due.isEmpty()) return;
        consumer.commitAsync(due, null);
        due.forEach((partition, next) -> finished.put(partition, next.offset()));
    }

    /** The position is unknown while the consumer looks it up, as after a change of the partition's leader. */
    private long positionOr(long otherwise, TopicPartition partition) {
        try {
            return consumer.position(partition, Duration.ZERO);
        } catch (TimeoutException _) {
            return otherwise;
        }
    }
}
