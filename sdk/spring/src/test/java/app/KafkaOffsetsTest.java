package app;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.support.Acknowledgment;

/** The committed offset follows a topic that is created again, and the markers of transactions. */
class KafkaOffsetsTest extends WithApplication {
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

    @Override
    Object[] parts() {
        return new Object[] {Feature.KAFKA, MockKafka.class, Listener.class};
    }

    @BeforeEach
    void findBeans() {
        kafka = app.getBean(MockKafka.class);
        listener = app.getBean(Listener.class);
    }

    /** The topic is replaced before the container commits the old one's offset 2. */
    @Test
    void aTopicThatIsCreatedAgainIsReadFromItsStart() throws InterruptedException {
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
}
