package sequentialinbox.internal.kafka;

import static sequentialinbox.internal.inbox.Log.log;

import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import sequentialinbox.internal.inbox.Time;

/**
 * Reads a topic from its start if it was deleted and created again. Kafka's consumer would keep its position in the old
 * topic, and skip as many records of the new one. It learns the new topic's id before it fetches from it, so a check
 * after each poll misses no record. Only the container's thread polls and commits, so the fields need no lock.
 */
final class KafkaNewTopics implements MethodInterceptor {
    /**
     * A deleted topic causes a rebalance, so a partition may be assigned only after the change has been noticed. Much
     * later, it comes from a member that has read the new topic, and the inbox may have forgotten those records' ids.
     */
    private static final long NEW_FOR_MILLIS = Duration.ofMinutes(10).toMillis();
    private static final OffsetAndMetadata START = new OffsetAndMetadata(0);

    private final Consumer<?, ?> consumer;
    private final Supplier<Map<String, Uuid>> currentIds;
    private final Map<String, Uuid> ids = new HashMap<>();
    private final Map<String, Change> changes = new HashMap<>();

    /** A topic's new id, with the partitions that have been rewound since, and those that have then returned records. */
    private record Change(long noticedAt, Set<TopicPartition> rewound, Set<TopicPartition> read) {}

    KafkaNewTopics(Consumer<?, ?> consumer, Supplier<Map<String, Uuid>> currentIds) {
        this.consumer = consumer;
        this.currentIds = currentIds;
    }

    @Override
    public Object invoke(MethodInvocation call) throws Throwable {
        var name = call.getMethod().getName();
        if (name.equals("poll")) return afterPoll((ConsumerRecords<?, ?>) call.proceed());
        var arguments = call.getArguments();
        if (name.startsWith("commit") && arguments.length > 0 && arguments[0] instanceof Map<?, ?> offsets) {
            arguments[0] = withoutOldOffsets(offsets);
        }
        return call.proceed();
    }

    private void noticeChanges() {
        currentIds.get().forEach((topic, id) -> {
            var old = ids.put(topic, id);
            if (old == null || old.equals(id)) return;
            log.warn("the topic {} was created again: it is read from its start", topic);
            changes.put(topic, new Change(Time.now(), new HashSet<>(), new HashSet<>()));
        });
    }

    private ConsumerRecords<?, ?> afterPoll(ConsumerRecords<?, ?> records) {
        noticeChanges();
        if (changes.isEmpty()) return records;
        var starts = new HashMap<TopicPartition, OffsetAndMetadata>();
        for (var partition : consumer.assignment()) {
            var change = changes.get(partition.topic());
            if (change != null && change.rewound.add(partition)) starts.put(partition, START);
        }
        if (!starts.isEmpty()) {
            for (var partition : records.partitions()) {
                records.records(partition).stream().findFirst().ifPresent(it -> consumer.seek(partition, it.offset()));
            }
            consumer.seekToBeginning(starts.keySet());
            // The container may have committed an old offset before the change was known.
            consumer.commitAsync(starts, null);
            return ConsumerRecords.empty();
        }
        changes.values().removeIf(it -> Time.since(it.noticedAt) > NEW_FOR_MILLIS);
        changes.values().forEach(it -> it.read.addAll(records.partitions()));
        return records;
    }

    /** Until a partition of the new topic has returned records, the container can only have offsets of the old one. */
    private Map<?, ?> withoutOldOffsets(Map<?, ?> offsets) {
        noticeChanges();
        if (changes.isEmpty()) return offsets;
        var checked = new HashMap<Object, Object>(offsets);
        checked.replaceAll((partition, offset) -> isUnread((TopicPartition) partition) ? START : offset);
        return checked;
    }

    private boolean isUnread(TopicPartition partition) {
        var change = changes.get(partition.topic());
        return change != null && !change.read.contains(partition);
    }
}
