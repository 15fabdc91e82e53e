package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.PrintStream;
import java.lang.reflect.RecordComponent;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;
import sequentialinbox.Inbox.Outcome;
import sequentialinbox.Inbox.Policy;
import sequentialinbox.InboxAutoConfiguration;
import sequentialinbox.InboxKafkaAutoConfiguration;

/** Uses every public item of the starter of 0.7.0, and prints what happens. It plays the broker itself. */
@EnableAutoConfiguration
class Run {
    private static final PrintStream RESULTS = System.out;

    private final ApplicationContext app;
    private final Inbox inbox;
    private final JdbcTemplate jdbc;
    private final Inbox.Consumer orders;

    Run(ApplicationContext app, Inbox inbox, JdbcTemplate jdbc) {
        this.app = app;
        this.inbox = inbox;
        this.jdbc = jdbc;
        inbox.install();
        Inbox.Parser<Integer> sku = bytes -> Integer.valueOf(new String(bytes, UTF_8));
        orders = inbox.consumer("orders", message -> book(message.context() + " " + message.parse(sku)));
    }

    public static void main(String[] arguments) throws InterruptedException {
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var run = app.getBean(Run.class);
            run.readRecords();
            run.describePolicies();
            run.fail();
            run.work();
            RESULTS.println(run.jdbc.queryForList("SELECT id FROM ledger ORDER BY entry", String.class));
        }
    }

    @KafkaListener(topics = "orders", groupId = "orders", containerFactory = "inboxListeners")
    void listen(ConsumerRecord<byte[], byte[]> record) {
        RESULTS.println(describe(orders.process(Message.ordered(record))));
    }

    /** It has no default, so a new outcome would break it. */
    private static String describe(Outcome outcome) {
        return switch (outcome) {
            case PROCESSED -> "processed";
            case NOT_TAKEN -> "not taken";
            case RETRY -> "retry";
            case POSTPONED -> "postponed";
            case DEAD_LETTER -> "dead letter";
        };
    }

    private void readRecords() {
        app.getBean(InboxAutoConfiguration.class);
        app.getBean(InboxKafkaAutoConfiguration.class);
        List.of(record("evt-1", "7"), record("evt-1", "7"), record("evt-2", "seven")).forEach(this::listen);
        var m = Message.unordered(record("evt-3", "8"));
        RESULTS.println(String.join(" ", m.id(), m.context(), new String(m.payload(), UTF_8), m.type(),
            String.valueOf(m.position()), new String(m.key(), UTF_8), m.header("kafka_record"), "" + m.attempts()));
        var copy = new Message(m.id(), m.context(), m.payload(), m.type(), m.position(), m.key(), m.headers(), m.attempts());
        RESULTS.println(copy.equals(m) && copy.hashCode() == m.hashCode());
    }

    private ConsumerRecord<byte[], byte[]> record(String id, String payload) {
        var record = new ConsumerRecord<>("orders", 2, 40, "order-4711".getBytes(UTF_8), payload.getBytes(UTF_8));
        record.headers().add(app.getEnvironment().getProperty("inbox.id-header"), id.getBytes(UTF_8));
        return record;
    }

    private void describePolicies() {
        var usual = Policy.DEFAULT;
        RESULTS.println(usual.maxAttempts() + " " + usual.backoff() + " " + usual.lease() + " " + usual.timeout());
        RESULTS.println(usual.equals(new Policy(usual.maxAttempts(), usual.backoff(), usual.lease())));
        // A record pattern and a JSON mapper both depend on the exact components.
        for (var type : List.of(Policy.class, Message.class)) {
            RESULTS.println(Stream.of(type.getRecordComponents()).map(RecordComponent::getName).toList());
        }
    }

    private void fail() {
        var seen = new ArrayList<Integer>();
        Inbox.Handler handler = message -> {
            seen.add(message.attempts());
            switch (seen.size()) {
                case 1, 3 -> throw new Inbox.Postpone(Duration.ZERO);
                case 2, 5 -> throw new IOException("503");
                case 4 -> throw new Inbox.Permanent("refused");
                default -> throw new Inbox.Permanent("refused", new IOException("404"));
            }
        };
        var policy = new Policy(5, Duration.ZERO, Duration.ofSeconds(30), Duration.ofMinutes(5));
        var consumer = inbox.consumer("audit", policy, handler);
        for (var id : List.of("evt-4", "evt-5")) {
            RESULTS.println(describe(consumer.process(new Message(id, null, new byte[0]))));
            consumer.drain();
        }
        RESULTS.println(seen);
        RESULTS.println(jdbc.queryForList("SELECT name, status, attempts FROM inbox.inbox_messages ORDER BY id"));
    }

    /** With inboxes that are no beans. */
    private void work() throws InterruptedException {
        var transactions = new Inbox.Transactions(app.getBean(DataSource.class), app);
        RESULTS.println(transactions.run(() -> jdbc.queryForObject("SELECT 'in a transaction'", String.class)));
        var writer = new Inbox(jdbc, transactions).consumer("accounts", message -> {});
        for (long n : new long[] {2, 1}) writer.put(new Message("evt-" + n, "acc-7", null, null, n, null, "{\"n\": " + n + "}"));

        var own = new Inbox(jdbc, app.getBean(Inbox.Transactions.class), "inbox");
        own.setApplicationEventPublisher(app);
        var handled = new CountDownLatch(2);
        Inbox.Consumer worker = own.consumer("accounts", message -> {
            book(message.context() + " " + message.header("n"));
            handled.countDown();
        }).work(2);
        SmartLifecycle lifecycle = own;
        lifecycle.start();
        handled.await();
        RESULTS.println(own.isRunning());
        var stopped = new CountDownLatch(1);
        own.stop(stopped::countDown);
        stopped.await();
        own.stop();
        RESULTS.println(own.isRunning());
        RESULTS.println(describe(worker.process(new Message("evt-2", "acc-7", null, null, 2L, null, null))));
    }

    private void book(String id) {
        jdbc.update("INSERT INTO ledger (id) VALUES (?)", id);
    }
}
