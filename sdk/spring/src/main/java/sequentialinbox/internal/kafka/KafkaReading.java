package sequentialinbox.internal.kafka;

import java.util.HashMap;
import java.util.Map;
import java.util.stream.Collectors;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.springframework.kafka.support.KafkaUtils;
import sequentialinbox.internal.inbox.OffsetCalls.Origin;

/**
 * Tells a {@link Reading} what a container polls and commits. Once that has stopped, this lets the container neither commit
 * nor poll, even if the listener has swallowed the error. It must be the outermost interceptor, because the others make
 * commits of their own after those of the container.
 */
final class KafkaReading implements MethodInterceptor {
    private final Consumer<?, ?> consumer;
    private Reading reading;

    KafkaReading(Consumer<?, ?> consumer) {
        this.consumer = consumer;
    }

    @Override
    public Object invoke(MethodInvocation call) throws Throwable {
        return switch (call.getMethod().getName()) {
            case "poll" -> poll(call);
            case "commitSync", "commitAsync" -> commit(call);
            case "close" -> close(call);
            default -> call.proceed();
        };
    }

    private Object poll(MethodInvocation call) throws Throwable {
        if (reading == null) reading = new Reading(KafkaUtils.getConsumerGroupId());
        reading.checkNotStopped();
        Polls.begin(reading, new HashMap<>());
        var records = (ConsumerRecords<?, ?>) call.proceed();
        reading.keepOnly(consumer.assignment().stream().map(TopicPartition::toString).collect(Collectors.toSet()));
        var origins = new HashMap<Object, Origin>();
        for (var partition : records.partitions()) {
            var ofPartition = records.records(partition);
            if (ofPartition.isEmpty()) continue; // a ConsumerInterceptor has removed them
            reading.onRecords(partition.toString(), ofPartition.getFirst().offset(), ofPartition.getLast().offset());
            for (var record : ofPartition) {
                var origin = new Origin(partition.toString(), record.offset(), Math.max(0, record.timestamp()));
                origins.put(origin.name(), origin);
                if (record.value() instanceof byte[] payload && payload.length > 0) origins.put(payload, origin);
            }
        }
        Polls.begin(reading, origins);
        return records;
    }

    /** The records before a committed offset are finished, even if Kafka refuses the commit. */
    private Object commit(MethodInvocation call) throws Throwable {
        if (reading == null) return call.proceed();
        if (reading.isStopped()) return null;
        if (call.getArguments().length > 0 && call.getArguments()[0] instanceof Map<?, ?> offsets) {
            offsets.forEach((partition, next) -> reading.onFinished(partition.toString(), ((OffsetAndMetadata) next).offset()));
        }
        return call.proceed();
    }

    private Object close(MethodInvocation call) throws Throwable {
        Polls.end(reading);
        return call.proceed();
    }
}
