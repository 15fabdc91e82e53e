package app;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.support.Acknowledgment;

/** The committed offset follows a topic that is created again, and the markers of transactions. */
class KafkaOffsetsTest extends WithDatabase {
    static class Listener {
        final List<String> seen = new CopyOnWriteArrayList<>();
        volatile Runnable meanwhile = () -> {};

        @KafkaListener(topics = "events", containerFactory = "inboxListeners")
        void listen(ConsumerRecord<byte[], byte[]> record, Acknowledgment acknowledgment) {
            var text = new String(record.value(), StandardCharsets.UTF_8);
            if (text.equals("last")) meanwhile.run();
            if (!text.equals("unfinished")) acknowledgment.acknowledge();
            seen.add(text);
        }
    }

    private MockKafka kafka;
    private Listener listener;

    /** Each protocol has its own implementation of Kafka's consumer, whose private field the starter reads. */
    private void startWith(String protocol) {
        start(Feature.KAFKA, MockKafka.class, Listener.class, "spring.kafka.consumer.properties.group.protocol=" + protocol);
        kafka = app.getBean(MockKafka.class);
        listener = app.getBean(Listener.class);
    }

    /** The topic is replaced before the container commits the old one's offset 2. */
    @ParameterizedTest
    @ValueSource(strings = {"classic", "consumer"})
    void aTopicThatIsCreatedAgainIsReadFromItsStart(String protocol) throws InterruptedException {
        startWith(protocol);
        listener.meanwhile = () -> {
            kafka.createAgain("events");
            kafka.send("events", "x", "y", "z");
        };
        kafka.send("events", "a", "last");
        kafka.awaitCommit("events", 3);
        assertEquals(List.of("a", "last", "x", "y", "z"), listener.seen);
        assertEquals(List.of(0L, 3L), kafka.commits("events").stream().distinct().toList());
        assertEquals(1, countLog("the topic events was created again"));
    }

    @Test
    void theOffsetPassesAMarkerButNoUnfinishedRecord() throws InterruptedException {
        startWith("classic");
        kafka.send("events", "a");
        kafka.awaitCommit("events", 1);
        kafka.sendMarker("events");
        kafka.awaitCommit("events", 2);
        kafka.send("events", "unfinished");
        kafka.sendMarker("events");
        await(() -> listener.seen.size() == 2);
        kafka.awaitPolls(3);
        assertEquals(List.of(1L, 2L), kafka.commits("events"));
    }

    /** The real consumer passes a marker in the poll that returns the transaction's last record. */
    @Test
    void aStopRightAfterTheLastRecordPassesItsMarker() throws InterruptedException {
        startWith("classic");
        var container = app.getBean(KafkaListenerEndpointRegistry.class).getListenerContainers().iterator().next();
        var stopped = new CountDownLatch(1);
        listener.meanwhile = () -> container.stop(stopped::countDown);
        synchronized (kafka) {
            kafka.send("events", "last");
            kafka.sendMarker("events");
        }
        stopped.await();
        assertEquals(List.of(1L, 2L), kafka.commits("events"));
    }

    @Test
    void anInterceptorMayRemoveAllRecordsOfAPartition() throws InterruptedException {
        startWith("classic");
        kafka.hasFilteredPartition = true;
        kafka.send("events", "a");
        kafka.awaitPolls(3);
        assertEquals(List.of("a"), listener.seen);
    }
}
