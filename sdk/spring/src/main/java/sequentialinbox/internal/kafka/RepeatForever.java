package sequentialinbox.internal.kafka;

import static sequentialinbox.internal.inbox.Log.log;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.common.TopicPartition;
import org.springframework.kafka.KafkaException;
import org.springframework.kafka.listener.CommonContainerStoppingErrorHandler;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.kafka.listener.ListenerUtils;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.util.backoff.FixedBackOff;
import sequentialinbox.internal.consumer.Unstored;
import sequentialinbox.internal.inbox.Errors;

/**
 * The error handler of the starter's Kafka containers. After any exception of a listener, it repeats the records every
 * second, and never skips one. It stops the container if no repeat can help until somebody changes the service.
 */
final class RepeatForever extends DefaultErrorHandler {
    private static final long PAUSE_MILLIS = 1000;

    RepeatForever() {
        super(new FixedBackOff(PAUSE_MILLIS, FixedBackOff.UNLIMITED_ATTEMPTS));
        setClassifications(Map.of(), true);
        setRetryListeners((record, error, attempt) -> log.warn("{}-{}@{} will be repeated after attempt {}: {}",
            record.topic(), record.partition(), record.offset(), attempt, describe(error)));
    }

    @Override
    public void handleRemaining(
            Exception error, List<ConsumerRecord<?, ?>> records, Consumer<?, ?> consumer, MessageListenerContainer container) {
        stopIfUndeclared(error, records, consumer, container);
        super.handleRemaining(error, records, consumer, container);
    }

    /**
     * Repeats all records of a batch listener's poll. For a BatchListenerFailedException, Spring would instead commit
     * the offsets before the record that the exception names, although their transaction may have been rolled back.
     */
    @Override
    public void handleBatch(
            Exception error, ConsumerRecords<?, ?> records, Consumer<?, ?> consumer, MessageListenerContainer container,
            Runnable invokeListener) {
        stopIfUndeclared(error, records, consumer, container);
        rewind(records, consumer).forEach((partition, offset) ->
            log.warn("{} will be repeated from offset {}: {}", partition, offset, describe(error)));
        pause(container);
        // If this returned, the container would commit their offsets.
        throw new KafkaException("the records will be repeated", KafkaException.Level.DEBUG, null);
    }

    /**
     * Gets the errors of polls and commits. Spring logs each, and polls again at once, so one that lasts would flood the
     * log. An offset that is out of range lasts until an operator resets it, so it stops the container.
     */
    @Override
    public void handleOtherException(
            Exception error, Consumer<?, ?> consumer, MessageListenerContainer container, boolean isBatch) {
        if (error instanceof OffsetOutOfRangeException outOfRange) {
            log.error("the listener stops, because Kafka no longer has the offsets {}, and auto-offset-reset is none:"
                + " reset the group's offsets, and start it again", outOfRange.offsetOutOfRangePartitions());
            new CommonContainerStoppingErrorHandler().handleOtherException(error, consumer, container, isBatch);
        } else {
            pause(container);
            super.handleOtherException(error, consumer, container, isBatch);
        }
    }

    /** Throws if it stops the container, so that the records are not acknowledged. */
    private static void stopIfUndeclared(
            Exception error, Iterable<? extends ConsumerRecord<?, ?>> records, Consumer<?, ?> consumer,
            MessageListenerContainer container) {
        if (!Unstored.lacksSequence(error)) return;
        // Another thread stops the container, so this one may poll once more.
        var offsets = rewind(records, consumer);
        log.error("the listener stops at the offsets {}, because a record has a context, but no sequence{}",
            offsets, Unstored.advice(error));
        new CommonContainerStoppingErrorHandler().handleOtherException(error, consumer, container, false);
    }

    /** Seeks to the first of these records in each partition, and returns those offsets. */
    private static Map<TopicPartition, Long> rewind(Iterable<? extends ConsumerRecord<?, ?>> records, Consumer<?, ?> consumer) {
        var offsets = new HashMap<TopicPartition, Long>();
        records.forEach(it -> offsets.putIfAbsent(new TopicPartition(it.topic(), it.partition()), it.offset()));
        offsets.keySet().retainAll(consumer.assignment());
        offsets.forEach(consumer::seek);
        return offsets;
    }

    private static String describe(Exception error) {
        return Errors.describe(error) + Unstored.advice(error);
    }

    private static void pause(MessageListenerContainer container) {
        try {
            ListenerUtils.stoppableSleep(container, PAUSE_MILLIS);
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }
}
