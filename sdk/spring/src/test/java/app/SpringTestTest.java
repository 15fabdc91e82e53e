package app;

import static app.WithDatabase.assertRefused;
import static app.WithDatabase.message;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.context.junit.jupiter.SpringJUnitConfig;
import org.springframework.test.context.transaction.AfterTransaction;
import org.springframework.test.context.transaction.BeforeTransaction;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;
import sequentialinbox.Inbox;
import sequentialinbox.InboxAutoConfiguration;

/** The manual's recipes in Spring's usual kind of test. Its transaction belongs to this thread, so it has no timeout. */
@SpringJUnitConfig
@TestPropertySource(properties = "inbox.schema=mail")
@Transactional
class SpringTestTest {
    private static final TestDatabase DATABASE = TestDatabase.create();

    @Configuration
    @ImportAutoConfiguration(InboxAutoConfiguration.class)
    static class Beans {
        @Bean
        HikariDataSource pool() {
            var pool = new HikariDataSource();
            pool.setDataSource(DATABASE.dataSource());
            pool.setMaximumPoolSize(2);
            pool.setConnectionInitSql("SET lock_timeout = '30s'"); // so that a call fails instead of hanging
            return pool;
        }

        @Bean
        JdbcTemplate jdbc(HikariDataSource pool) {
            return new JdbcTemplate(pool);
        }

        @Bean
        JdbcTransactionManager transactionManager(HikariDataSource pool) {
            return new JdbcTransactionManager(pool);
        }
    }

    @Autowired Inbox inbox;
    @Autowired JdbcTemplate jdbc;
    @Autowired HikariDataSource pool;

    @BeforeTransaction
    void reset() {
        if (jdbc.queryForObject("SELECT to_regnamespace('mail') IS NULL", Boolean.class)) inbox.install();
        jdbc.execute("SELECT mail.inbox_reset()");
        pool.setMaximumPoolSize(2);
    }

    @AfterTransaction
    void nothingIsLeft() {
        assertEquals(0, countStored());
        assertEquals(0, jdbc.queryForObject("SELECT count(*) FROM ledger", Integer.class));
    }

    @AfterAll
    static void dropDatabase(@Autowired HikariDataSource pool) {
        pool.close();
        DATABASE.drop();
    }

    @Test
    void processWorksAfterAResetBeforeTheTransaction() {
        assertEquals(0, countStored());
        jdbc.update("INSERT INTO ledger (id) VALUES ('fixture')");
        assertEquals(Inbox.Outcome.PROCESSED, consumer().process(message("a")));
    }

    @Test
    void afterAResetInTheTransactionOnlyPutInTransactionWorks() {
        jdbc.execute("SELECT mail.inbox_reset()");
        assertCallsAreRefused(consumer(), "has locked the inbox");
        consumer().putInTransaction(message("a"));
        assertEquals(1, countStored());
    }

    @Test
    void aDeclarationInTheTransactionDoesNotHangEither() {
        jdbc.execute("SELECT mail.inbox_declare_sequence('steps', ordering => 'arrival')");
        assertCallsAreRefused(consumer(), "has locked the inbox");
    }

    @Test
    void norDoesAPoolOfOne() {
        pool.setMaximumPoolSize(1);
        assertCallsAreRefused(consumer(), "the pool's only connection");
    }

    /** The call's own transaction would be the test's, and commit it. */
    @Test
    void aSingleConnectionIsNotCommitted() throws SQLException {
        try (var connection = DATABASE.dataSource().getConnection()) {
            var source = new SingleConnectionDataSource(connection, true);
            var consumer = WithDatabase.inboxOn(source).consumer("tested", _ -> {});
            new TransactionTemplate(new JdbcTransactionManager(source)).executeWithoutResult(test -> {
                test.setRollbackOnly();
                new JdbcTemplate(source).update("INSERT INTO ledger (id) VALUES ('fixture')");
                assertCallsAreRefused(consumer, "the pool's only connection");
            });
        }
    }

    private void assertCallsAreRefused(Inbox.Consumer consumer, String reason) {
        var text = reason + ": leave @Transactional off this test, or call only putInTransaction";
        assertRefused(text, () -> consumer.process(message("a")));
        assertRefused(text, () -> consumer.processBatch(WithDatabase.messages("a")));
        assertRefused(text, () -> consumer.put(message("a")));
        assertRefused(text, consumer::drain);
    }

    private Inbox.Consumer consumer() {
        return inbox.consumer("tested", _ -> {});
    }

    private int countStored() {
        return jdbc.queryForObject("SELECT count(*) FROM mail.inbox_messages WHERE state <> 'PROCESSED'", Integer.class);
    }
}
