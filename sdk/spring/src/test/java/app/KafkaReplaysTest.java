package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.listener.BatchMessageListener;
import org.springframework.kafka.listener.MessageListener;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.transaction.support.TransactionTemplate;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

/** Listeners that read records again: after the inbox has forgotten them, and after crashes. Each application is a process. */
class KafkaReplaysTest extends WithDatabase {
    private static final String TOPIC = "events";

    /** The ids whose handlers have run in a worker. */
    private final List<String> ofWorkers = new CopyOnWriteArrayList<>();
    private MockKafka kafka;
    private Inbox.Consumer consumer;

    @BeforeEach
    void reset() {
        startProcess();
        jdbc.execute("SELECT mail.inbox_reset()");
        ofWorkers.clear();
    }

    /** The inbox knows "a", has forgotten "b", and has never seen "c". */
    @ParameterizedTest
    @ValueSource(strings = {"record", "batch", "swallowing", "other thread", "own message", "transaction", "other factory"})
    void aForgottenRecordStopsTheListenerUntilItsReplayIsAllowed(String style) throws InterruptedException {
        consumer.process(message("a"));
        takeLedger();
        jdbc.execute("""
            SELECT mail.inbox_note_offsets('orders', '{events-0@2}');
            UPDATE mail.inbox_offset_note SET first_noted_at = now() - interval '1 year', noted_at = now() - interval '1 year'""");
        kafka.send(TOPIC, "a", "b", "c");
        var container = listen(style);
        await(() -> !container.isRunning() || kafka.commits(TOPIC).contains(3L));
        consumer.drain();
        assertEquals(List.of(), takeLedger());
        assertEquals(1, countLog("has read the record events-0@1 before"));

        jdbc.execute("SELECT mail.inbox_allow_replay('orders', 'events')");
        assertTrue(kafka.commits(TOPIC).stream().allMatch(it -> it <= 1), kafka.commits(TOPIC)::toString);
        readUpTo(3, style);
        consumer.drain();
        assertEquals(List.of("b", "c"), takeLedger());
        app.close();
        assertEquals(List.of(3L), notes());
    }

    @Test
    void aNoteFollowsTheCommitsInTheBackground() throws InterruptedException {
        var container = create("inboxListeners");
        container.setupMessageListener((MessageListener<byte[], byte[]>) record -> {
            consumer.process(Message.unordered(record));
            if (record.offset() == 1) throw new IllegalStateException("this record stays unfinished");
        });
        kafka.send(TOPIC, "a", "b", "c");
        container.start();
        await(() -> !notes().isEmpty());
        container.stop();
        assertEquals(List.of(1L), notes());
    }

    /** No process finds a committed offset, as if each had crashed. Without workers, a stored message would never run. */
    @ParameterizedTest
    @CsvSource({"record, true, d", "other factory, true, d", "batch, true, d e", "record, false, ''"})
    void theThirdProcessStoresItsFirstNewRecords(String style, boolean hasWorkers, String stored) throws InterruptedException {
        for (int starts = 1; starts <= 3; starts++) {
            if (starts > 1) startProcess();
            if (hasWorkers) consumer.work(1);
            kafka.send(TOPIC, "a", "b", "c");
            if (starts == 3) kafka.send(TOPIC, "d", "e");
            readUpTo(starts == 3 ? 5 : 3, style);
            assertEquals(starts == 3 && hasWorkers ? 1 : 0, countLog("third start at the record events-0@0"));
        }
        await(() -> jdbc.queryForObject("SELECT count(*) = 2 FROM ledger", Boolean.class));
        assertEquals(stored, String.join(" ", ofWorkers));
    }

    @Test
    void anOlderInboxStopsTheListener() throws InterruptedException {
        jdbc.execute("ALTER FUNCTION mail.inbox_start_reading RENAME TO missing");
        try {
            kafka.send(TOPIC, "a");
            var container = listen("record");
            await(() -> !container.isRunning() || countLog("will be repeated") > 0);
            assertFalse(container.isRunning());
            assertEquals(1, countLog("upgrade the inbox"));
        } finally {
            jdbc.execute("ALTER FUNCTION mail.missing RENAME TO inbox_start_reading");
        }
    }

    private void startProcess() {
        if (app != null) app.close();
        start(Feature.KAFKA, MockKafka.class, "logging.level.org.springframework.kafka=off");
        kafka = app.getBean(MockKafka.class);
        consumer = inbox.consumer("orders", message -> {
            if (Thread.currentThread().getName().startsWith("inbox-orders")) ofWorkers.add(message.id());
            book(message.id());
        }).withBatchSize(4);
    }

    private void readUpTo(long offset, String style) throws InterruptedException {
        var container = listen(style);
        kafka.awaitCommit(TOPIC, offset);
        container.stop();
    }

    private MessageListenerContainer listen(String style) {
        var container = create(switch (style) {
            case "batch" -> "inboxBatchListeners";
            case "other factory" -> "kafkaListenerContainerFactory";
            default -> "inboxListeners";
        });
        BatchMessageListener<byte[], byte[]> ofBatches = it -> consumer.processBatch(it.stream().map(Message::unordered).toList());
        MessageListener<byte[], byte[]> ofRecords = it -> pass(it, style);
        container.setupMessageListener(style.equals("batch") ? ofBatches : ofRecords);
        container.start();
        return container;
    }

    private void pass(ConsumerRecord<byte[], byte[]> record, String style) {
        var message = Message.unordered(record);
        switch (style) {
            case "swallowing" -> CompletableFuture.completedFuture(message).thenApply(consumer::process);
            case "other thread" -> CompletableFuture.runAsync(() -> consumer.process(message)).join();
            case "own message" -> consumer.process(message(new String(record.value(), UTF_8)));
            case "transaction" ->
                app.getBean(TransactionTemplate.class).executeWithoutResult(_ -> consumer.putInTransaction(message));
            default -> consumer.process(message);
        }
    }

    private MessageListenerContainer create(String factory) {
        return app.getBean(factory, ConcurrentKafkaListenerContainerFactory.class).createContainer(TOPIC);
    }

    private List<Long> notes() {
        return database.jdbc().queryForList("SELECT next_offset FROM mail.inbox_offset_note", Long.class);
    }
}
