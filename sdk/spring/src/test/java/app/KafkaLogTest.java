package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.kafka.annotation.KafkaHandler;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.listener.BatchMessageListener;
import org.springframework.kafka.listener.MessageListener;
import org.springframework.scheduling.annotation.Async;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

/** The log names a mistake in a listener, and never quotes a payload. */
class KafkaLogTest extends WithApplication {
    private static final String PAYLOAD = "secret";

    @Override
    Object[] parts() {
        return new Object[] {Feature.KAFKA, MockKafka.class, "logging.level.org.springframework.kafka=off"};
    }

    @Test
    void aBugInTheFunctionNamesEachRecordAndHasOneStackTrace() {
        for (int offset = 0; offset < 2; offset++) Message.of(record(offset), KafkaLogTest::parseNumber);
        assertEquals(1, countLog("has refused the record events-0@0 with NumberFormatException"));
        assertEquals(1, countLog("has refused the record events-0@1 with NumberFormatException"));
        assertEquals(1, countLog("KafkaLogTest.parseNumber("));
        assertEquals(0, countLog(PAYLOAD));
    }

    private static Inbox.Identity parseNumber(Message message) {
        return new Inbox.Identity("id", null, null, Long.valueOf(new String(message.payload(), UTF_8)));
    }

    @Test
    void soDoesABugThatBlocksThePartition() {
        for (int i = 0; i < 2; i++) assertThrows(IllegalStateException.class, () -> Message.of(record(7), KafkaLogTest::distrust));
        assertEquals(2, countLog("has failed for the record events-0@7 with SecurityException"));
        assertEquals(1, countLog("KafkaLogTest.distrust("));
        assertEquals(0, countLog(PAYLOAD));
    }

    private static Inbox.Identity distrust(Message message) {
        throw new SecurityException(PAYLOAD);
    }

    @Test
    void aRecordWithoutAnIdIsNamedAndMarkedIfTheFunctionIsToBlame() {
        var consumer = inbox.consumer("nameless", message -> {});
        consumer.process(Message.of(record(0), it -> new Inbox.Identity(null, null, null, null)));
        consumer.put(Message.of(record(1), it -> new Inbox.Identity("", null, null, null)));
        consumer.process(Message.unordered(record(2)));
        assertEquals(List.of("events-0@0", "events-0@1"), jdbc.queryForList("SELECT headers->>'kafka_record'"
            + " FROM mail.inbox_messages m JOIN mail.sequenced_message USING (id)"
            + " WHERE m.name = 'nameless' AND m.status = 'dead' AND headers->>'identity_error' = 'no id' ORDER BY id", String.class));
        for (int offset = 0; offset < 3; offset++) assertEquals(1, countLog("the record events-0@" + offset + " has no id"));
    }

    @ParameterizedTest
    @CsvSource({"inboxListeners, will be repeated after", "inboxBatchListeners, will be repeated from",
        "kafkaListenerContainerFactory, its listener waits"})
    void aMissingDeclarationGetsAdvice(String factory, String warning) throws InterruptedException {
        var consumer = inbox.consumer(factory, message -> {});
        Runnable listener = () -> consumer.process(new Message("id", "order", null));
        var container = app.getBean(factory, ConcurrentKafkaListenerContainerFactory.class).createContainer("events");
        container.setupMessageListener(factory.contains("Batch")
            ? (BatchMessageListener<?, ?>) records -> listener.run() : (MessageListener<?, ?>) record -> listener.run());
        app.getBean(MockKafka.class).send("events", "a");
        container.start();
        await(() -> countLog(warning) > 0);
        app.stop(); // ends the wait of a listener that blocks
        container.stop();
        assertEquals(countLog(warning), countLog(": declare the consumer's sequence, or drop the context"));
    }

    static class Asynchronous {
        @KafkaListener(topics = "events", containerFactory = "inboxListeners")
        CompletableFuture<Void> future(ConsumerRecord<byte[], byte[]> record) {
            return CompletableFuture.completedFuture(null);
        }

        @KafkaListener(topics = "events", containerFactory = "inboxBatchListeners")
        CompletionStage<Void> stage(List<ConsumerRecord<byte[], byte[]>> records) {
            return CompletableFuture.completedFuture(null);
        }

        @Async
        @KafkaListener(topics = "events", containerFactory = "inboxListeners")
        void annotated(ConsumerRecord<byte[], byte[]> record) {}

        @KafkaListener(topics = "events", containerFactory = "inboxListeners")
        String replying(ConsumerRecord<byte[], byte[]> record) {
            return "reply";
        }
    }

    @KafkaListener(topics = "events", containerFactory = "inboxListeners")
    static class OnClass {
        @KafkaHandler
        CompletableFuture<Void> handler(byte[] payload) {
            return CompletableFuture.completedFuture(null);
        }
    }

    /** The beans come after the start, because the log is captured only from then on. */
    @Test
    void anAsynchronousListenerIsNamedButNotRefused() {
        app.getBeanFactory().createBean(Asynchronous.class);
        app.getBeanFactory().createBean(OnClass.class);
        var named = log.stream().map(it -> it.replaceAll("the listener app.KafkaLogTest.(.*) is asynchronous.*", "$1"));
        assertEquals(List.of("Asynchronous.annotated", "Asynchronous.future", "Asynchronous.stage", "OnClass.handler"),
            named.sorted().toList());
        var containers = app.getBean(KafkaListenerEndpointRegistry.class).getListenerContainers();
        assertEquals(5, containers.stream().filter(it -> it.isRunning()).count());
    }

    private static ConsumerRecord<byte[], byte[]> record(int offset) {
        return new ConsumerRecord<>("events", 0, offset, null, PAYLOAD.getBytes(UTF_8));
    }
}
