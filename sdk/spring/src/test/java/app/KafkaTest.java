package app;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Test;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.listener.BatchListenerFailedException;
import org.springframework.kafka.listener.BatchMessageListener;
import sequentialinbox.Inbox.Message;

/** What the container of inboxBatchListeners does after an exception. */
class KafkaTest extends WithApplication {
    private static final List<Long> ALL = List.of(0L, 1L, 2L, 3L);

    /** The offsets that the listener has got. */
    private List<List<Long>> polls;

    @Override
    Object[] parts() {
        return new Object[] {Feature.KAFKA, MockKafka.class};
    }

    @Test
    void aBatchListenerFailedExceptionCommitsNoOffset() throws InterruptedException {
        listen(_ -> {
            if (polls.size() == 1) throw new BatchListenerFailedException("the third has failed", 2);
        });
        assertEquals(List.of(ALL, ALL), polls);
    }

    /** Spring's default error handler would skip the records at once after this exception. */
    @Test
    void anErrorThatSpringDeemsFatalIsRepeatedToo() throws InterruptedException {
        listen(_ -> {
            if (polls.size() <= 2) throw new ClassCastException();
        });
        assertEquals(List.of(ALL, ALL, ALL), polls);
    }

    /** With another factory, the call would block the listener instead. */
    @Test
    void anErrorOfTheInboxReachesTheContainer() throws InterruptedException {
        var consumer = inbox.consumer("orders", message -> book(message.id())).withBatchSize(50);
        listen(records -> {
            setOutage(polls.size() == 1);
            consumer.processBatch(records.stream().map(Message::unordered).toList());
        });
        assertEquals(List.of(ALL, ALL), polls);
        assertEquals(List.of("m0", "m1", "m2", "m3"), takeLedger());
    }

    /** Runs the listener until the container has committed all four records, which must be its only commit. */
    private void listen(Consumer<List<ConsumerRecord<byte[], byte[]>>> listener) throws InterruptedException {
        polls = new CopyOnWriteArrayList<>();
        var kafka = app.getBean(MockKafka.class);
        kafka.send("orders", "m0", "m1", "m2", "m3");
        var container =
            app.getBean("inboxBatchListeners", ConcurrentKafkaListenerContainerFactory.class).createContainer("orders");
        container.setupMessageListener((BatchMessageListener<byte[], byte[]>) records -> {
            polls.add(records.stream().map(ConsumerRecord::offset).toList());
            listener.accept(records);
        });
        container.start();
        try {
            kafka.awaitCommit("orders", 4);
        } finally {
            container.stop();
        }
        assertEquals(List.of(4L), kafka.commits("orders"));
    }
}
