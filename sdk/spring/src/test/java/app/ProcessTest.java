package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static sequentialinbox.Inbox.Outcome.DEAD_LETTER;
import static sequentialinbox.Inbox.Outcome.NOT_TAKEN;
import static sequentialinbox.Inbox.Outcome.POSTPONED;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import java.io.IOException;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

class ProcessTest extends WithApplication {
    @Test
    void idleWorkersShareOnePollForABusyContext() throws Exception {
        jdbc.execute("SELECT mail.inbox_declare_sequence('busy', ordering => 'arrival')");
        var leases = new CompletableFuture<Integer>();
        var consumer = inbox.consumer("busy", _ -> leases.complete(database.jdbc().queryForObject(
            "SELECT count(leased_until) FROM mail.inbox_messages WHERE name = 'busy'", Integer.class)));
        for (var id : List.of("a", "b", "c", "d", "e")) consumer.put(new Message(id, "order", null));
        consumer.work(5);
        assertEquals(4, leases.get());
    }

    @Test
    void headersAreTheSameWhenTheyComeFromTheInbox() {
        var headers = """
            {"inner": {"n": 1}, "n": 7, "no": null, "odd": "\\ud800 \\udc00 \\u0000 \ud800 \\ud83d\\ude42 \\\\u0000"}""";
        var seen = new ArrayList<List<String>>();
        var consumer = inbox.consumer("headers", AT_ONCE, message -> {
            seen.add(Stream.of("inner", "n", "no", "missing", "odd").map(message::header).toList());
            if (message.attempts() == 0) throw new IOException("503");
        });
        consumer.process(new Message("headers", null, null, null, null, null, headers));
        consumer.drain();
        var expected = Arrays.asList(null, "7", null, null, "\ufffd \ufffd \ufffd \ufffd \ud83d\ude42 \\u0000");
        assertEquals(List.of(expected, expected), seen);
    }

    @Test
    void theOutermostDecisionWins() {
        var later = new Inbox.Postpone(Duration.ofHours(1));
        assertEquals(DEAD_LETTER, failWith("permanent outside", new Inbox.Permanent("no", later)));
        assertEquals(DEAD_LETTER, failWith("permanent conflict", new Inbox.Permanent("no", new SQLException("", "40P01"))));
        var group = new IOException("several");
        group.addSuppressed(later);
        assertEquals(POSTPONED, failWith("suppressed", group));
        var cycle = new IOException("cycle");
        cycle.initCause(new IOException(cycle));
        assertEquals(RETRY, failWith("cycle", cycle));
    }

    @Test
    void drainWaitsForAMessageThatWasPostponedByZero() {
        var calls = new AtomicInteger();
        var consumer = inbox.consumer("eager", message -> {
            if (calls.incrementAndGet() < 3) throw new Inbox.Postpone(Duration.ZERO);
            book(message.id());
        });
        assertEquals(POSTPONED, consumer.process(message("a")));
        consumer.drain();
        assertEquals(List.of("a"), takeLedger());
    }

    @Test
    void savepointsAndNewTransactionsInAHandler() {
        assertEquals(PROCESSED, outcome("nested", _ -> {
            book("before");
            bookAndRollBack(TransactionDefinition.PROPAGATION_NESTED);
            bookAndRollBack(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
            book("after");
        }));
        assertEquals(List.of("before", "after"), takeLedger());
    }

    private void bookAndRollBack(int propagation) {
        var manager = app.getBean(PlatformTransactionManager.class);
        new TransactionTemplate(manager, new DefaultTransactionDefinition(propagation)).executeWithoutResult(status -> {
            book("undone");
            status.setRollbackOnly();
        });
    }

    /** There are more of them than connections. */
    @Test
    void abandonedHandlersLeaveThePool() {
        var policy = new Inbox.Policy(3, Duration.ofHours(1), Duration.ofSeconds(30), Duration.ofMillis(100));
        var consumer = inbox.consumer("hanging", policy, _ -> new Semaphore(0).acquireUninterruptibly());
        for (var message : messages("a", "b", "c")) assertEquals(RETRY, consumer.process(message));
    }

    @Test
    void theReasonOfAnEndedSessionIsRecorded() {
        var observer = database.jdbc();
        for (var id : List.of("queries", "throws", "returns")) {
            assertEquals(RETRY, outcome(id, _ -> {
                var pid = jdbc.queryForObject("SELECT pg_backend_pid()", Integer.class);
                jdbc.execute("SET LOCAL idle_in_transaction_session_timeout = 1");
                await(() -> observer.queryForList("SELECT FROM pg_stat_activity WHERE pid = ?", pid).isEmpty());
                if (id.equals("throws")) throw new IOException("503");
                if (id.equals("queries")) book(id);
            }));
            var error = jdbc.queryForObject(
                "SELECT last_error FROM mail.inbox_messages WHERE idempotence_id = ?", String.class, id);
            assertTrue(error.contains("idle-in-transaction timeout"), error);
        }
    }

    @Test
    void aPutIsRepeatedIfTheServerEndsItsSessionDuringTheCommit() {
        jdbc.execute("""
            CREATE SEQUENCE commits;
            CREATE FUNCTION end_session() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN
                PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(600) WHERE nextval(''public.commits'') <= 5;
                RETURN NULL;
            END';
            CREATE CONSTRAINT TRIGGER end_session AFTER INSERT ON mail.sequenced_message INITIALLY DEFERRED
                FOR EACH ROW WHEN (NEW.idempotence_id = 'ends') EXECUTE FUNCTION end_session()""");
        var consumer = inbox.consumer("ending", message -> book(message.id()));
        consumer.put(message("ends"));
        consumer.drain();
        assertEquals(List.of("ends"), takeLedger());
    }

    /** The first handler ends when its duplicate has given up one wait, and has begun the next. */
    @Test
    void aLongWaitForADuplicateClosesNoConnection() throws Exception {
        var duplicate = new FutureTask<>(() -> outcome("slow", _ -> {}));
        var observer = database.jdbc();
        var waiters = new LinkedHashSet<Map<String, Object>>();
        assertEquals(PROCESSED, outcome("slow", _ -> {
            new Thread(duplicate).start();
            await(() -> {
                waiters.addAll(observer.queryForList("""
                    SELECT pid, xact_start FROM pg_stat_activity
                    WHERE datname = current_database() AND wait_event_type = 'Lock' AND xact_start IS NOT NULL"""));
                return waiters.size() == 2;
            });
        }));
        assertEquals(NOT_TAKEN, duplicate.get());
        assertEquals(1, waiters.stream().map(it -> it.get("pid")).distinct().count());
        assertEquals(List.of(), log);
    }

    private Inbox.Outcome failWith(String id, Exception error) {
        return outcome(id, _ -> {
            throw error;
        });
    }

    private Inbox.Outcome outcome(String id, Inbox.Handler handler) {
        return inbox.consumer("plain", handler).process(new Message(id, null, "not json".getBytes(UTF_8)));
    }
}
