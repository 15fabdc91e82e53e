package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.MockConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetResetStrategy;
import org.apache.kafka.common.TopicPartition;
import org.junit.jupiter.api.Test;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.BatchListenerFailedException;
import org.springframework.kafka.listener.BatchMessageListener;
import org.springframework.kafka.support.TopicPartitionOffset;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

/** The container of inboxBatchListeners, on a mock of Kafka's consumer. examples/kafka/tests has the real broker. */
class KafkaTest extends WithApplication {
    private static final TopicPartition PARTITION = new TopicPartition("orders", 0);

    /** The offsets that the listener has got, and those that the container has committed. */
    private List<String> events;

    @Test
    void aBatchListenerFailedExceptionCommitsNoOffset() throws InterruptedException {
        listen(records -> {
            if (events.size() == 1) throw new BatchListenerFailedException("the third has failed", 2);
        });
        assertEquals(List.of("[0, 1, 2, 3]", "[0, 1, 2, 3]", "commit 4"), events);
    }

    /** Spring's default error handler would skip the records at once after this exception. */
    @Test
    void anErrorThatSpringDeemsFatalIsRepeatedToo() throws InterruptedException {
        listen(records -> {
            if (events.size() <= 2) throw new ClassCastException();
        });
        assertEquals(List.of("[0, 1, 2, 3]", "[0, 1, 2, 3]", "[0, 1, 2, 3]", "commit 4"), events);
    }

    /** With another factory, the call would block the listener instead. */
    @Test
    void anErrorOfTheInboxReachesTheContainer() throws InterruptedException {
        var consumer = inbox.consumer("orders", Inbox.Policy.DEFAULT.withBatchSize(50), message -> book(message.id()));
        listen(records -> {
            jdbc.execute(events.size() == 1 ? "ALTER SCHEMA mail RENAME TO gone" : "ALTER SCHEMA gone RENAME TO mail");
            consumer.processBatch(records.stream().map(Message::unordered).toList());
        });
        assertEquals(List.of("[0, 1, 2, 3]", "[0, 1, 2, 3]", "commit 4"), events);
        assertEquals(List.of("m0", "m1", "m2", "m3"), takeLedger());
    }

    /** Runs the listener until the container has committed all four records. */
    @SuppressWarnings("unchecked")
    private void listen(Consumer<List<ConsumerRecord<byte[], byte[]>>> listener) throws InterruptedException {
        events = new CopyOnWriteArrayList<>();
        var factory = (ConcurrentKafkaListenerContainerFactory<byte[], byte[]>) app.getBean("inboxBatchListeners");
        factory.setConsumerFactory(new DefaultKafkaConsumerFactory<byte[], byte[]>(Map.of()) {
            @Override
            public Broker createConsumer(String group, String prefix, String suffix, Properties properties) {
                return new Broker();
            }
        });
        var container = factory.createContainer(new TopicPartitionOffset(PARTITION.topic(), PARTITION.partition()));
        container.getContainerProperties().setGroupId("orders");
        container.setupMessageListener((BatchMessageListener<byte[], byte[]>) records -> {
            events.add(records.stream().map(ConsumerRecord::offset).toList().toString());
            listener.accept(records);
        });
        container.start();
        try {
            await(() -> events.contains("commit 4"));
        } finally {
            container.stop();
        }
    }

    /** One partition with four records. */
    @SuppressWarnings("deprecation") // Kafka 3 has no other constructor
    private final class Broker extends MockConsumer<byte[], byte[]> {
        Broker() {
            super(OffsetResetStrategy.EARLIEST);
            updateBeginningOffsets(Map.of(PARTITION, 0L));
        }

        @Override
        public synchronized ConsumerRecords<byte[], byte[]> poll(Duration timeout) {
            for (var offset = position(PARTITION); offset < 4; offset++) {
                var record = new ConsumerRecord<>(PARTITION.topic(), 0, offset, new byte[0], new byte[0]);
                record.headers().add("id", ("m" + offset).getBytes(UTF_8));
                addRecord(record);
            }
            var records = super.poll(timeout);
            if (records.isEmpty()) LockSupport.parkNanos(10_000_000);
            return records;
        }

        @Override
        public synchronized void commitSync(Map<TopicPartition, OffsetAndMetadata> offsets, Duration timeout) {
            events.add("commit " + offsets.get(PARTITION).offset());
        }
    }
}
