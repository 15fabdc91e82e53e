package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionTemplate;
import sequentialinbox.Inbox.Message;

class BatchTest extends WithApplication {
    record Event(Runnable beforeCommit, Runnable afterCommit) {}

    static class Listeners {
        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        void before(Event event) {
            event.beforeCommit.run();
        }

        @TransactionalEventListener
        void after(Event event) {
            event.afterCommit.run();
        }
    }

    @Override
    Object[] parts() {
        return new Object[] {Listeners.class};
    }

    @Test
    void listenersRunWithTheirOwnMessagesCommit() {
        var seen = new ArrayList<String>();
        assertRunsAlone(message ->
            app.publishEvent(new Event(() -> seen.add("before " + message.id()), () -> seen.add("after " + message.id()))));
        var once = "before a, after a, before b, after b, before c, after c, before d, after d";
        assertEquals(String.join(", ", Collections.nCopies(ROUNDS, once)), String.join(", ", seen));
    }

    /** The handler also hides that it could not start that transaction in the batch. */
    @Test
    void aNewTransactionInAHandlerCommitsOnce() {
        jdbc.execute("CREATE TABLE audit (id text)");
        assertRunsAlone(message -> {
            try {
                newTransaction().execute(_ -> jdbc.update("INSERT INTO audit VALUES (?)", message.id()));
            } catch (RuntimeException _) {
                // An audit must not fail its message.
            }
        });
        assertEquals(4 * ROUNDS, jdbc.queryForObject("SELECT count(*) FROM audit", Integer.class));
    }

    private TransactionTemplate newTransaction() {
        var template = new TransactionTemplate(app.getBean(PlatformTransactionManager.class));
        template.setPropagationBehavior(TransactionTemplate.PROPAGATION_REQUIRES_NEW);
        return template;
    }

    @Test
    void putInTransactionKeepsTheBatch() throws InterruptedException {
        var next = inbox.consumer("follow-ups", _ -> {});
        awaitBatch(next::putInTransaction);
    }

    /** A transactional test is such a caller. */
    @Test
    void aBatchsSettingsDoNotReachTheCallersTransaction() {
        var settings = "SELECT current_setting('lock_timeout') || current_setting('idle_in_transaction_session_timeout')";
        var usual = jdbc.queryForObject(settings, String.class);
        assertEquals(usual, newTransaction().execute(_ -> {
            countTransactionsOfFour(it -> it, _ -> {});
            return jdbc.queryForObject(settings, String.class);
        }));
    }

    /** Only the server can end this wait, in which the second handler has a connection of its own. */
    @Test
    void aHandlerDoesNotWaitForEverForALockOfItsBatch() throws InterruptedException {
        jdbc.execute("CREATE TABLE total AS SELECT 0 AS n");
        var runs = new ArrayList<String>();
        await(() -> {
            runs.clear();
            countTransactionsOfFour(it -> it, message -> {
                runs.add(message.id());
                (message.id().equals("b") ? database.jdbc() : jdbc).update("UPDATE total SET n = 1");
            });
            return runs.equals(List.of("a", "b", "a", "b", "c", "d"));
        });
    }

    @Test
    void eachRunGetsTheMessageAsItWasDelivered() {
        var sent = Stream.of("a", "b", "c", "d").map(BatchTest::withContent).toList();
        var consumer = inbox.consumer("changing", AT_ONCE, message -> {
            book(new String(message.payload(), UTF_8) + new String(message.key(), UTF_8));
            if (message.attempts() == 0) assertEquals(withContent(message.id()), message);
            message.payload()[0] = message.key()[0] = '!';
            if (message.id().equals("b") && message.attempts() == 0) throw new IOException("503");
        }).withBatchSize(4);
        assertEquals(List.of(PROCESSED, RETRY, PROCESSED, PROCESSED), consumer.processBatch(sent));
        consumer.drain();
        assertEquals(List.of("aa", "cc", "dd", "bb"), takeLedger());
    }

    private static Message withContent(String id) {
        return new Message(id, null, id.getBytes(UTF_8), null, null, id.getBytes(UTF_8), null);
    }
}
