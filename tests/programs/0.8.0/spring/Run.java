package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.PrintStream;
import java.lang.reflect.RecordComponent;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.transaction.annotation.Isolation;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Identity;
import sequentialinbox.Inbox.Message;
import sequentialinbox.Inbox.Outcome;

/** Uses every public item that the starter of 0.8.0 has added, and prints what happens. It plays the broker itself. */
@EnableAutoConfiguration
class Run {
    private static final PrintStream RESULTS = System.out;
    /** A payload is an id, an account and a position. */
    private static final Inbox.Identifier FROM_PAYLOAD = message -> {
        var words = new String(message.payload(), UTF_8).split(" ");
        return new Identity(words[0], words[1], null, Long.valueOf(words[2]));
    };

    private final ApplicationContext app;
    private final Inbox inbox;
    private final JdbcTemplate jdbc;
    private final Inbox.Consumer accounts;

    Run(ApplicationContext app, Inbox inbox, JdbcTemplate jdbc) {
        this.app = app;
        this.inbox = inbox;
        this.jdbc = jdbc;
        accounts = inbox.consumer("accounts", message -> {
            book(message.id());
            if (message.context().equals("closed")) throw new Inbox.Permanent("the account is closed");
        }).withBatchSize(50);
    }

    public static void main(String[] arguments) throws Exception {
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var run = app.getBean(Run.class);
            run.identify();
            run.readBatches();
            run.isolate();
            run.putInTransactions();
            run.work();
            RESULTS.println(run.jdbc.queryForList("SELECT id FROM ledger ORDER BY entry", String.class));
        }
    }

    @KafkaListener(topics = "accounts", groupId = "accounts", containerFactory = "inboxBatchListeners")
    void listen(List<ConsumerRecord<byte[], byte[]>> records) {
        List<Outcome> outcomes = accounts.processBatch(records.stream().map(it -> Message.of(it, FROM_PAYLOAD)).toList());
        RESULTS.println(outcomes);
    }

    private static ConsumerRecord<byte[], byte[]> record(String payload) {
        return new ConsumerRecord<>("accounts", 2, 40, "key".getBytes(UTF_8), payload.getBytes(UTF_8));
    }

    private void identify() {
        var m = Message.of(record("evt-1 acc-7 1"), FROM_PAYLOAD);
        var identity = new Identity(m.id(), m.context(), m.type(), m.position());
        RESULTS.println(identity.id() + " " + identity.context() + " " + identity.type() + " " + identity.position());
        RESULTS.println(Stream.of(Identity.class.getRecordComponents()).map(RecordComponent::getName).toList());
        var invalid = Message.of(record("evt-1 acc-7 first"), FROM_PAYLOAD);
        RESULTS.println(invalid.id() + " " + invalid.header("identity_error") + " " + accounts.process(invalid));
    }

    private void readBatches() {
        listen(Stream.of("evt-1 acc-7 1", "evt-2 acc-7 2", "evt-1 acc-7 1", "evt-3 acc-8 1").map(Run::record).toList());
        listen(Stream.of("evt-4 acc-7 3", "evt-5 closed 1", "evt-7 acc-8 3", "evt-6 acc-8 2").map(Run::record).toList());
        listen(List.of());
        accounts.drain();
    }

    private void isolate() {
        inbox.consumer("audit", message -> book(jdbc.queryForObject("SHOW transaction_isolation", String.class)))
            .withIsolation(Isolation.SERIALIZABLE).process(new Message("evt-8", null, null));
    }

    private void putInTransactions() {
        var mails = inbox.consumer("mails", message -> book(message.id()));
        var orders = inbox.consumer("orders", message -> {
            mails.putInTransaction(new Message("mail for " + message.id(), null, null));
            if (message.id().equals("evt-9")) throw new Inbox.Permanent("refused");
        });
        for (var id : List.of("evt-9", "evt-10")) RESULTS.println(orders.process(new Message(id, null, null)));
        mails.drain();
    }

    /** With an inbox that is no bean. */
    private void work() throws Exception {
        var own = new Inbox(jdbc, app.getBean(Inbox.Transactions.class));
        var started = new CountDownLatch(1);
        var reports = own.consumer("reports", message -> {
            started.countDown();
            new CountDownLatch(1).await();
        }).withPollInterval(Duration.ofMillis(200)).withShutdownTimeout(Duration.ofMillis(100)).work(1);
        RESULTS.println(reports.isAlive());
        own.start();
        reports.put(new Message("evt-11", null, null));
        started.await();
        RESULTS.println(reports.isAlive());
        own.stop();
        RESULTS.println(reports.isAlive());
        DisposableBean bean = own;
        bean.destroy();
        inbox.consumer("reports", message -> book(message.id() + " after " + message.attempts() + " attempts")).drain();
    }

    private void book(String id) {
        jdbc.update("INSERT INTO ledger (id) VALUES (?)", id);
    }
}
