package bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import sequentialinbox.Inbox;

/**
 * The producer and the listeners of ../src/kafka.rs. Each line of its input is "TOPIC COUNT RATE", where a rate of 0
 * means a backlog. It answers with the messages a second and the p95 of the latency in milliseconds.
 */
@EnableAutoConfiguration
class Bench {
    private static final int KEYS = 5000;
    private static final int PRODUCTS = 100_000;
    private static final int PAYLOAD_BYTES = 200;

    /** The listeners wait until it is open, so that a backlog can build up. */
    private record Round(CountDownLatch open, CountDownLatch left, long[] latencies) {}

    private final JdbcTemplate jdbc;
    private final TransactionTemplate transactions;
    private final KafkaTemplate<byte[], byte[]> producer;
    private final Inbox.Consumer plain;
    private final Inbox.Consumer arrival;
    private final Map<String, Integer> lastNumbers = new HashMap<>();
    private volatile Round round;

    Bench(Inbox inbox, JdbcTemplate jdbc, TransactionTemplate transactions, KafkaTemplate<byte[], byte[]> producer) {
        this.jdbc = jdbc;
        this.transactions = transactions;
        this.producer = producer;
        plain = inbox.consumer("plain", it -> handle(it.key(), it.payload())).work(1);
        arrival = inbox.consumer("arrival", it -> handle(it.key(), it.payload())).work(1);
    }

    public static void main(String[] arguments) throws Exception {
        var answers = System.out;
        System.setOut(System.err);
        try (var beans = SpringApplication.run(Bench.class, arguments)) {
            var commands = new BufferedReader(new InputStreamReader(System.in, UTF_8));
            for (var line = commands.readLine(); line != null; line = commands.readLine()) {
                var words = line.split(" ");
                var bench = beans.getBean(Bench.class);
                answers.println(bench.measure(words[0], Integer.parseInt(words[1]), Integer.parseInt(words[2])));
            }
        }
    }

    @Bean
    static KafkaAdmin.NewTopics topics() {
        var topics = Stream.of("hand", "plain", "arrival").map(it -> new NewTopic(it, 12, (short) 1));
        return new KafkaAdmin.NewTopics(topics.toArray(NewTopic[]::new));
    }

    private String measure(String topic, int count, int rate) throws InterruptedException {
        round = new Round(new CountDownLatch(rate == 0 ? 1 : 0), new CountDownLatch(count), new long[count]);
        var begin = System.nanoTime();
        for (int i = 0; i < count; i++) {
            // The latency counts from the planned time, so a stalled producer cannot hide a delay.
            var planned = begin + (rate == 0 ? 0 : i * 1_000_000_000L / rate);
            while (System.nanoTime() < planned) LockSupport.parkNanos(planned - System.nanoTime());
            send(topic, i, planned);
        }
        producer.flush();
        if (rate == 0) begin = System.nanoTime();
        round.open.countDown();
        if (!round.left.await(2, TimeUnit.MINUTES)) throw new IllegalStateException(topic + " is stuck");
        var seconds = (System.nanoTime() - begin) / 1e9;
        Arrays.sort(round.latencies);
        return count / seconds + " " + round.latencies[count * 95 / 100] / 1e6;
    }

    private void send(String topic, int index, long planned) {
        var random = ThreadLocalRandom.current();
        var key = topic + "-" + random.nextInt(KEYS);
        var payload = ByteBuffer.allocate(PAYLOAD_BYTES).putInt(lastNumbers.merge(key, 1, Integer::sum))
            .putInt(random.nextInt(PRODUCTS)).putInt(index).putLong(planned);
        var record = new ProducerRecord<>(topic, key.getBytes(UTF_8), payload.array());
        record.headers().add("id", UUID.randomUUID().toString().getBytes(UTF_8));
        producer.send(record);
    }

    private void handle(byte[] key, byte[] payload) {
        var fields = ByteBuffer.wrap(payload);
        jdbc.update("WITH taken AS (UPDATE stock SET available = available - 1 WHERE sku = ?)"
            + " INSERT INTO effect (context, number) VALUES (?, ?)",
            fields.getInt(4), new String(key, UTF_8), fields.getInt(0));
    }

    @KafkaListener(topics = "hand", groupId = "hand", containerFactory = "inboxListeners")
    void byHand(ConsumerRecord<byte[], byte[]> record) throws InterruptedException {
        time(record, () -> transactions.executeWithoutResult(status -> {
            var id = new String(record.headers().lastHeader("id").value(), UTF_8);
            var claim = "INSERT INTO seen (consumer, id) VALUES ('hand', ?) ON CONFLICT DO NOTHING";
            if (jdbc.update(claim, id) == 1) handle(record.key(), record.value());
        }));
    }

    @KafkaListener(topics = "plain", groupId = "plain", containerFactory = "inboxListeners")
    void plain(ConsumerRecord<byte[], byte[]> record) throws InterruptedException {
        time(record, () -> plain.process(Inbox.Message.unordered(record)));
    }

    @KafkaListener(topics = "arrival", groupId = "arrival", containerFactory = "inboxListeners")
    void arrival(ConsumerRecord<byte[], byte[]> record) throws InterruptedException {
        time(record, () -> arrival.process(Inbox.Message.ordered(record)));
    }

    private void time(ConsumerRecord<byte[], byte[]> record, Runnable process) throws InterruptedException {
        round.open.await();
        process.run();
        var fields = ByteBuffer.wrap(record.value());
        round.latencies[fields.getInt(8)] = System.nanoTime() - fields.getLong(12);
        round.left.countDown();
    }
}
