package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;
import sequentialinbox.Inbox;

/** Which requests for an isolation level raise that of a handler, and what follows from it. */
class IsolationRequestsTest extends WithApplication {
    static class Managers {
        @Bean
        @Primary
        JdbcTransactionManager usual(DataSource pool) {
            return new JdbcTransactionManager(pool);
        }

        @Bean
        JdbcTransactionManager samePool(DataSource pool) {
            return new JdbcTransactionManager(pool);
        }

        @Bean
        JdbcTransactionManager otherPool(DataSource pool) {
            return new JdbcTransactionManager(new DelegatingDataSource(pool));
        }

        @Bean
        TransactionTemplate serializable(PlatformTransactionManager manager) {
            var template = new TransactionTemplate(manager);
            template.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
            return template;
        }
    }

    static class Service {
        @Transactional(isolation = Isolation.SERIALIZABLE)
        public void unnamed() {}

        @Transactional(isolation = Isolation.SERIALIZABLE, transactionManager = "samePool")
        public void inSamePool() {}

        @Transactional(isolation = Isolation.SERIALIZABLE, transactionManager = "otherPool")
        public void inOtherPool() {}
    }

    @Override
    Object[] parts() {
        return new Object[] {Managers.class, Service.class, "spring.datasource.hikari.maximum-pool-size=8"};
    }

    @Test
    void aMethodRaisesTheLevelOnlyIfItsManagerJoinsTheTransaction() {
        var service = app.getBean(Service.class);
        assertEquals("serializable", levelAfter("same pool", service::inSamePool));
        assertEquals("read committed", levelAfter("other pool", service::inOtherPool));
    }

    @Test
    void aTemplateThatIsABeanGetsItsLevel() {
        var template = app.getBean(TransactionTemplate.class);
        assertEquals("serializable", levelAfter("template", () -> template.executeWithoutResult(_ -> {})));
        assertEquals("serializable", template.execute(_ -> level()), "outside of a handler");
    }

    @ParameterizedTest
    @ValueSource(ints = {1, 4})
    void onlyTheMessageThatAsksGetsTheLevel(int batchSize) {
        var consumer = inbox.consumer("mixed " + batchSize, message -> {
            if (message.id().equals("asks")) app.getBean(Service.class).unnamed();
            book(message.id() + ": " + level());
        }).withBatchSize(batchSize);
        assertEquals(Collections.nCopies(4, PROCESSED), consumer.processBatch(messages("a", "asks", "b", "c")));
        assertEquals(PROCESSED, consumer.process(message("later")));
        assertEquals(
            List.of("a: read committed", "asks: serializable", "b: read committed", "c: read committed", "later: read committed"),
            takeLedger());
    }

    @Test
    void concurrentIncrementsAllCount() throws Exception {
        jdbc.execute("CREATE TABLE counter AS SELECT 0 AS n");
        var consumer = inbox.consumer("counting", AT_ONCE, _ -> {
            app.getBean(Service.class).unnamed();
            jdbc.update("UPDATE counter SET n = ?", jdbc.queryForObject("SELECT n + 1 FROM counter, pg_sleep(0.05)", Integer.class));
        }).work(4);
        var calls = IntStream.range(0, 24).<Callable<Inbox.Outcome>>mapToObj(it -> () -> consumer.process(message("m" + it)));
        try (var listeners = Executors.newFixedThreadPool(4)) {
            for (var call : listeners.invokeAll(calls.toList())) call.get();
        }
        var unfinished = "SELECT count(*) FROM mail.inbox_messages WHERE name = 'counting' AND status <> 'dead'";
        await(() -> jdbc.queryForObject(unfinished, Integer.class) == 0);
        assertEquals(24, jdbc.queryForObject("SELECT n FROM counter", Integer.class));
    }

    @Test
    void theHandlerFailsIfItsDataSourceHasFixedTheLevel() {
        var source = new DelegatingDataSource(database.dataSource()) {
            @Override
            public Connection getConnection() throws SQLException {
                var connection = super.getConnection();
                connection.setAutoCommit(false);
                connection.createStatement().execute("SELECT set_config('app.tenant', 'a', true)");
                return connection;
            }
        };
        assertEquals(RETRY, inboxOn(source).consumer("fixed", _ -> app.getBean(Service.class).unnamed()).process(message("a")));
        var error = jdbc.queryForObject("SELECT last_error FROM mail.inbox_messages WHERE name = 'fixed'", String.class);
        assertTrue(error.contains("only it can set the isolation level"), error);
    }

    /** The second message comes while the handler of the first is running. */
    @ParameterizedTest
    @CsvSource({"conflict, has overtaken", "conflict conflict, has waited", "conflict ok ok conflict, has waited",
        "conflict ok ok ok conflict, has overtaken"})
    void afterTwoSerializationFailuresOutOfFourHandlersTakeTurns(String history, String expected) throws Exception {
        var second = new CompletableFuture<Thread>();
        var policy = new Inbox.Policy(3, Duration.ofHours(1), Duration.ofSeconds(30), null);
        var consumer = inbox.consumer("turns " + history, policy, message -> {
            app.getBean(Service.class).unnamed();
            if (message.id().startsWith("conflict")) throw new SQLException("could not serialize access", "40001");
            if (!message.id().equals("first")) return;
            var thread = second.get();
            thread.start();
            await(() -> !thread.isAlive() || isWaitingForItsTurn(thread));
            book(thread.isAlive() ? "has waited" : "has overtaken");
        });
        var call = new FutureTask<>(() -> consumer.process(message("second")));
        second.complete(new Thread(call));
        var number = 0;
        for (var it : history.split(" ")) {
            assertEquals(it.equals("ok") ? PROCESSED : RETRY, consumer.process(message(it + number++)));
        }
        assertEquals(PROCESSED, consumer.process(message("first")));
        call.get();
        assertEquals(List.of(expected), takeLedger());
    }

    private static boolean isWaitingForItsTurn(Thread thread) {
        return thread.getState() == Thread.State.TIMED_WAITING
            && Stream.of(thread.getStackTrace()).anyMatch(it -> it.getMethodName().equals("awaitTurn"));
    }

    private String levelAfter(String consumer, Runnable request) {
        assertEquals(PROCESSED, inbox.consumer(consumer, _ -> {
            request.run();
            book(level());
        }).process(message("a")));
        return String.join(", ", takeLedger());
    }

    private String level() {
        return jdbc.queryForObject("SHOW transaction_isolation", String.class);
    }
}
