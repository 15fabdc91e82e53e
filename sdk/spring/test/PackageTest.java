package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static sequentialinbox.Inbox.Outcome.DEAD_LETTER;
import static sequentialinbox.Inbox.Outcome.NOT_TAKEN;
import static sequentialinbox.Inbox.Outcome.POSTPONED;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import com.fasterxml.jackson.core.JsonFactory;
import java.io.IOException;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Semaphore;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.availability.ApplicationAvailability;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

/**
 * Tests the installed jar, and what the conformance suite cannot express. scripts/sdk/spring.sh runs it with the schema
 * "mail", a pool of two connections, and the properties "boot" and "edition".
 */
@EnableAutoConfiguration
class PackageTest {
    private static final Inbox.Policy AT_ONCE = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(30));

    private final ApplicationContext app;
    private final Inbox inbox;
    private final JdbcTemplate jdbc;

    PackageTest(ApplicationContext app, Inbox inbox, JdbcTemplate jdbc) {
        this.app = app;
        this.inbox = inbox;
        this.jdbc = jdbc;
    }

    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(PackageTest.class, arguments)) {
            var it = app.getBean(PackageTest.class);
            var label = app.getEnvironment().resolvePlaceholders("ok spring, Boot ${boot}, ${edition}: ");
            for (var test : it.tests()) {
                test.body.run();
                results.println(label + test.name);
            }
        }
    }

    private record Test(String name, Runnable body) {}

    private List<Test> tests() {
        return List.of(
            new Test("installs without Kafka and JPA", this::installs),
            new Test("a duplicate, a failure and an early message", this::processes),
            new Test("only bad content is permanent", this::parses),
            new Test("headers", this::readsHeaders),
            new Test("the outermost decision wins", this::findsDecisions),
            new Test("savepoints and new transactions in a handler", this::nestsTransactions),
            new Test("abandoned handlers leave the pool", this::abandonsHandlers),
            new Test("a wrong policy is refused", this::refusesPolicies),
            new Test("a missing inbox stops the workers and the start", this::needsAnInbox));
    }

    private void installs() {
        expect(app.getEnvironment().getProperty("boot"), SpringBootVersion.getVersion());
        expect(false, ClassUtils.isPresent("org.apache.kafka.clients.consumer.ConsumerRecord", null));
        expect(false, ClassUtils.isPresent("jakarta.persistence.EntityManager", null));
        inbox.install();
        jdbc.execute("CREATE TABLE ledger (entry serial, id text)");
        jdbc.execute("SELECT mail.inbox_declare_sequence('steps', ordering => 'position')");
    }

    private void processes() {
        var consumer = inbox.consumer("steps", AT_ONCE, message -> {
            book(message.id());
            if (message.id().equals("first") && message.attempts() == 0) throw new IOException("503");
        });
        var first = new Message("first", "order", new byte[0], null, 1L, null, null);
        expect(NOT_TAKEN, consumer.process(new Message("second", "order", new byte[0], null, 2L, null, null)));
        expect(RETRY, consumer.process(first));
        expect(List.of(), takeLedger());
        consumer.drain();
        expect(NOT_TAKEN, consumer.process(first));
        expect(PROCESSED, consumer.process(new Message("third", "order", new byte[0], null, 3L, null, null)));
        expect(List.of("first", "second", "third"), takeLedger());
    }

    private void parses() {
        Inbox.Parser<String> json = bytes -> new JsonFactory().createParser(bytes).nextToken().name();
        expect(DEAD_LETTER, outcome("bad json", message -> message.parse(json)));
        expect(RETRY, outcome("registry answers 503", message -> message.parse(bytes -> {
            throw new Exception("503");
        })));
        var tombstone = new Message("tombstone", null, null);
        expect(null, tombstone.parse(json));
        expect("deleted", tombstone.parse(bytes -> bytes == null ? "deleted" : "kept"));
    }

    /** They are the same at the first delivery, and when they come from the inbox. */
    private void readsHeaders() {
        var headers = """
            {"inner": {"n": 1}, "n": 7, "no": null, "odd": "\\ud800 \\udc00 \\u0000 \ud800 \\ud83d\\ude42 \\\\u0000"}""";
        var seen = new ArrayList<List<String>>();
        var consumer = inbox.consumer("headers", AT_ONCE, message -> {
            seen.add(List.of("inner", "n", "no", "missing", "odd").stream().map(message::header).toList());
            if (message.attempts() == 0) throw new IOException("503");
        });
        consumer.process(new Message("headers", null, null, null, null, null, headers));
        consumer.drain();
        var expected = Arrays.asList(null, "7", null, null, "\ufffd \ufffd \ufffd \ufffd \ud83d\ude42 \\u0000");
        expect(List.of(expected, expected), seen);
    }

    private void findsDecisions() {
        var later = new Inbox.Postpone(Duration.ofHours(1));
        expect(DEAD_LETTER, failWith("permanent outside", new Inbox.Permanent("no", later)));
        expect(DEAD_LETTER, failWith("permanent conflict", new Inbox.Permanent("no", new SQLException("", "40P01"))));
        var group = new IOException("several");
        group.addSuppressed(later);
        expect(POSTPONED, failWith("suppressed", group));
        var cycle = new IOException("cycle");
        cycle.initCause(new IOException(cycle));
        expect(RETRY, failWith("cycle", cycle));
    }

    private void nestsTransactions() {
        expect(PROCESSED, outcome("nested", message -> {
            book("before");
            bookAndRollBack(TransactionDefinition.PROPAGATION_NESTED);
            bookAndRollBack(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
            book("after");
        }));
        expect(List.of("before", "after"), takeLedger());
    }

    private void bookAndRollBack(int propagation) {
        var manager = app.getBean(PlatformTransactionManager.class);
        new TransactionTemplate(manager, new DefaultTransactionDefinition(propagation)).executeWithoutResult(status -> {
            book("undone");
            status.setRollbackOnly();
        });
    }

    /** There are more of them than connections. */
    private void abandonsHandlers() {
        var policy = new Inbox.Policy(3, Duration.ofHours(1), Duration.ofSeconds(30), Duration.ofMillis(100));
        var consumer = inbox.consumer("hanging", policy, message -> new Semaphore(0).acquireUninterruptibly());
        for (var id : List.of("a", "b", "c")) expect(RETRY, consumer.process(new Message(id, null, null)));
    }

    private void refusesPolicies() {
        var second = Duration.ofSeconds(1);
        expectError("maxAttempts", () -> new Inbox.Policy(0, second, second));
        expectError("backoff", () -> new Inbox.Policy(1, second.negated(), second));
        expectError("lease", () -> new Inbox.Policy(1, second, null));
        expectError("timeout", () -> new Inbox.Policy(1, second, second, Duration.ZERO));
        expectError("concurrency", () -> inbox.consumer("idle", message -> {}).work(0));
    }

    private void needsAnInbox() {
        inbox.consumer("idle", message -> {}).work(1);
        jdbc.execute("DROP SCHEMA mail CASCADE");
        while (app.getBean(ApplicationAvailability.class).getLivenessState() != LivenessState.BROKEN) Thread.yield();
        inbox.stop();
        expectError("the inbox is not installed in the schema \"mail\"", inbox::start);
    }

    private Inbox.Outcome failWith(String id, Exception error) {
        return outcome(id, message -> {
            throw error;
        });
    }

    private Inbox.Outcome outcome(String id, Inbox.Handler handler) {
        return inbox.consumer("plain", handler).process(new Message(id, null, "not json".getBytes(UTF_8)));
    }

    private void book(String id) {
        jdbc.update("INSERT INTO ledger (id) VALUES (?)", id);
    }

    private List<String> takeLedger() {
        return jdbc.queryForList("WITH l AS (DELETE FROM ledger RETURNING *) SELECT id FROM l ORDER BY entry", String.class);
    }

    private static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) throw new AssertionError("expected " + expected + ", not " + actual);
    }

    private static void expectError(String text, Runnable call) {
        try {
            call.run();
        } catch (IllegalArgumentException | IllegalStateException error) {
            if (error.getMessage().contains(text)) return;
            throw error;
        }
        throw new AssertionError("expected an error with " + text);
    }
}
