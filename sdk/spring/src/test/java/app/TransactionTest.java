package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** How the inbox's transactions meet the application's. */
class TransactionTest extends WithApplication {
    static class Service {
        @Transactional(isolation = Isolation.REPEATABLE_READ)
        public void repeatably(Runnable work) {
            work.run();
        }

        @Transactional(isolation = Isolation.READ_COMMITTED)
        public void asUsual() {}

        @Transactional(isolation = Isolation.SERIALIZABLE, propagation = Propagation.REQUIRES_NEW)
        public void separately() {}
    }

    @Override
    Object[] parts() {
        return new Object[] {Service.class};
    }

    @Test
    void aCallbackThatFailsAfterTheCommitIsLogged() {
        var consumer = inbox.consumer("callbacks", AT_ONCE, message -> {
            book(message.id());
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    throw new ArithmeticException();
                }
            });
        }).withBatchSize(4);
        assertEquals(PROCESSED, consumer.process(message("a")));
        assertEquals(Collections.nCopies(4, PROCESSED), consumer.processBatch(messages("b", "c", "d", "e")));
        assertEquals(List.of("a", "b", "c", "d", "e"), takeLedger());
        assertEquals(5, countLog("a callback after its commit failed with ArithmeticException"));
    }

    /** Libraries that manage transactions themselves do this. */
    @Test
    void noStatementRunsAfterTheHandlerHasEndedTheTransaction() {
        var consumer = inbox.consumer("ending", AT_ONCE, message -> {
            var connection = DataSourceUtils.getConnection(app.getBean(DataSource.class));
            if (message.id().equals("by JDBC")) connection.rollback();
            if (message.id().equals("by SQL")) jdbc.execute("ROLLBACK");
            book(message.id());
            connection.commit();
        });
        assertEquals(List.of(RETRY, RETRY), consumer.processBatch(messages("by JDBC", "by SQL")));
        assertEquals(List.of(), takeLedger());
    }

    @Test
    void withThePolicysIsolationLevelNoUpdateIsLost() throws InterruptedException {
        jdbc.execute("CREATE TABLE account AS SELECT 10 AS balance");
        var seen = new ArrayList<Integer>();
        var consumer = inbox.consumer("strict", AT_ONCE, message ->
            app.getBean(Service.class).repeatably(() -> {
                seen.add(message.attempts());
                var balance = jdbc.queryForObject("SELECT balance FROM account", Integer.class);
                if (seen.size() == 1) database.jdbc().update("UPDATE account SET balance = balance - 1");
                jdbc.update("UPDATE account SET balance = ?", balance - 1);
            })).withIsolation(Isolation.REPEATABLE_READ);
        assertEquals(RETRY, consumer.process(message("a")));
        consumer.work(1);
        await(() -> jdbc.queryForObject("SELECT balance = 8 FROM account", Boolean.class));
        assertEquals(List.of(0, 0), seen);
    }

    @Test
    void theIsolationLevelAppliesToBatchesButNotToTheSession() throws InterruptedException {
        var level = "SHOW transaction_isolation";
        await(() -> 1 == countTransactionsOfFour(it -> it.withIsolation(Isolation.SERIALIZABLE),
            _ -> assertEquals("serializable", jdbc.queryForObject(level, String.class))));
        var consumer = inbox.consumer("singles", _ -> book(jdbc.queryForObject(level, String.class)))
            .withIsolation(Isolation.SERIALIZABLE);
        for (int i = 0; i < 12; i++) consumer.process(message("m" + i)); // until the driver prepares it on the server
        assertEquals(Collections.nCopies(12, "serializable"), takeLedger());
        assertEquals("read committed", jdbc.queryForObject(level, String.class));
    }

    /** Each message needs a second call of the handler, which catches the exception of the first one. */
    @Test
    void aMethodGetsItsIsolationLevelWithoutUsingAnAttempt() {
        var service = app.getBean(Service.class);
        var calls = new ArrayList<String>();
        var consumer = inbox.consumer("asking", message -> {
            calls.add(message.id() + message.attempts());
            book("before");
            service.asUsual();
            service.separately();
            try {
                service.repeatably(() -> book(jdbc.queryForObject("SHOW transaction_isolation", String.class)));
            } catch (RuntimeException _) {
                book("caught");
            }
        });
        assertEquals(List.of(PROCESSED, PROCESSED), consumer.processBatch(messages("a", "b")));
        assertEquals(List.of("a0", "a0", "b0", "b0"), calls);
        assertEquals(List.of("before", "repeatable read", "before", "repeatable read"), takeLedger());
    }

    @Test
    void aMethodDoesNotWeakenTheLevel() {
        var consumer = inbox.consumer("stricter", _ -> app.getBean(Service.class).repeatably(() ->
            book(jdbc.queryForObject("SHOW transaction_isolation", String.class)))).withIsolation(Isolation.SERIALIZABLE);
        assertEquals(PROCESSED, consumer.process(message("a")));
        assertEquals(List.of("serializable"), takeLedger());
    }

    @Test
    void aHandlerStoresAFollowUpAtomically() {
        var next = inbox.consumer("follow-ups", message -> book(message.id()));
        var consumer = inbox.consumer("first", AT_ONCE, message -> {
            next.putInTransaction(message("after attempt " + message.attempts()));
            if (message.attempts() == 0) throw new IOException("503");
        });
        consumer.process(message("a"));
        consumer.drain();
        next.drain();
        assertEquals(List.of("after attempt 1"), takeLedger());
    }

    @Test
    void putInTransactionSharesTheFateOfTheCaller() {
        var consumer = inbox.consumer("joined", message -> book(message.id()));
        var transactions = app.getBean(TransactionTemplate.class);
        transactions.executeWithoutResult(status -> {
            consumer.putInTransaction(message("rolled back"));
            status.setRollbackOnly();
        });
        assertThrows(UnexpectedRollbackException.class, () -> transactions.executeWithoutResult(_ -> {
            consumer.putInTransaction(message("before an invalid one"));
            assertThrows(DataAccessException.class, () -> consumer.putInTransaction(message("")));
        }));
        transactions.executeWithoutResult(_ -> consumer.putInTransaction(message("committed")));
        consumer.drain();
        assertEquals(List.of("committed"), takeLedger());
    }

    @Test
    void putInTransactionNeedsOne() {
        var consumer = inbox.consumer("lonely", _ -> {});
        Runnable put = () -> assertRefused("needs an active transaction", () -> consumer.putInTransaction(message("a")));
        put.run();
        var isChecked = new ArrayList<Boolean>();
        app.getBean(TransactionTemplate.class).executeWithoutResult(_ ->
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                /** Where AFTER_COMMIT listeners run. Spring only logs an error here. */
                @Override
                public void afterCompletion(int status) {
                    put.run();
                    isChecked.add(true);
                }
            }));
        assertEquals(List.of(true), isChecked);
    }
}
