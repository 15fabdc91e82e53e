package sequentialinbox.internal.kafka;

import java.util.List;
import java.util.Objects;
import java.util.stream.Collectors;
import org.springframework.kafka.support.KafkaUtils;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.inbox.OffsetCalls.Origin;

/**
 * Follows the listeners whose container factory is not the starter's. Their polls and commits cannot be seen, so each call
 * of the inbox counts as a poll, and its return as the commit.
 */
final class OtherContainers {
    private static final ThreadLocal<Reading> READING = new ThreadLocal<>();

    private OtherContainers() {}

    /** Call it in a listener's thread. */
    static Polls.Found find(List<Message> messages) {
        var group = KafkaUtils.getConsumerGroupId();
        var old = READING.get();
        // A thread of the application's executor can go on to another container.
        var reading = old == null || old.isStopped() || !old.group().equals(group) ? new Reading(group) : old;
        READING.set(reading);
        var origins = messages.stream().map(KafkaRecords::originIn).toList();
        origins.stream().filter(Objects::nonNull)
            .collect(Collectors.groupingBy(Origin::partition, Collectors.summarizingLong(Origin::offset)))
            .forEach((partition, offsets) -> reading.onRecords(partition, offsets.getMin(), offsets.getMax()));
        return new Polls.Found(reading, origins);
    }
}
