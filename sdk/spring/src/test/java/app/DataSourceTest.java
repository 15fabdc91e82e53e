package app;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static sequentialinbox.Inbox.Outcome.PROCESSED;

import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

/** Data sources other than Spring Boot's pool. */
class DataSourceTest extends WithApplication {
    @Test
    void oneIdRunsInTwoTenantsDatabasesAtOnce() {
        var tenant = new ThreadLocal<String>();
        var routing = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return tenant.get();
            }
        };
        var second = TestDatabase.create();
        try {
            inboxOn(second.dataSource()).install();
            routing.setDefaultTargetDataSource(database.dataSource());
            routing.setTargetDataSources(Map.of("second", second.dataSource()));
            routing.afterPropertiesSet();
            var consumer = new CompletableFuture<Inbox.Consumer>();
            var outcomes = new ArrayList<Inbox.Outcome>();
            consumer.complete(inboxOn(routing).consumer("tenants", message -> {
                if (tenant.get() != null) return;
                tenant.set("second");
                outcomes.add(consumer.join().process(message));
            }));
            outcomes.add(consumer.join().process(message("a")));
            assertEquals(List.of(PROCESSED, PROCESSED), outcomes);
        } finally {
            second.drop();
        }
    }

    @Test
    void aFailureIsRecordedIfAnEarlierQueryHasFixedTheIsolationLevel() {
        var withTenant = new DelegatingDataSource(database.dataSource()) {
            @Override
            public Connection getConnection() throws SQLException {
                var connection = super.getConnection();
                connection.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);
                connection.setAutoCommit(false);
                connection.createStatement().execute("SELECT set_config('app.tenant', 'a', true)");
                return connection;
            }
        };
        var consumer = inboxOn(withTenant).consumer("fixed-level", _ -> {
            throw new IllegalStateException();
        });
        assertEquals(Inbox.Outcome.RETRY, consumer.process(message("a")));
    }

    @Test
    void aRoutingDataSourceRefusesATimeout() {
        var routing = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return null;
            }
        };
        routing.setDefaultTargetDataSource(database.dataSource());
        routing.setTargetDataSources(Map.of());
        routing.afterPropertiesSet();
        var policy = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(30), Duration.ofSeconds(20));
        for (var source : List.of(routing, new LazyConnectionDataSourceProxy(routing))) {
            assertRefused("remove the timeout", () -> inboxOn(source).consumer("tenants", policy, _ -> {}));
        }
    }

    /** The only JdbcTemplate reads reports from a second DataSource. */
    static class UnmanagedReports {
        @Bean
        DataSource reports(Environment properties) {
            return new DriverManagerDataSource(properties.getProperty("spring.datasource.url"),
                properties.getProperty("spring.datasource.username"), properties.getProperty("spring.datasource.password"));
        }

        @Bean
        JdbcTemplate reportsJdbc(@Qualifier("reports") DataSource reports) {
            return new JdbcTemplate(reports);
        }
    }

    static class Reports extends UnmanagedReports {
        @Bean
        JdbcTransactionManager reportsManager(@Qualifier("reports") DataSource reports) {
            return new JdbcTransactionManager(reports);
        }
    }

    static class PrimarySource {
        @Bean
        @Primary
        DataSource main(Environment properties) {
            return new Reports().reports(properties);
        }
    }

    static class PrimaryManager {
        @Bean
        DataSource main(Environment properties) {
            return new Reports().reports(properties);
        }

        @Bean
        @Primary
        JdbcTransactionManager mainManager(@Qualifier("main") DataSource main) {
            return new JdbcTransactionManager(main);
        }
    }

    static class OwnInbox {
        @Bean
        Inbox reportsInbox(JdbcTemplate jdbc, Inbox.Transactions transactions) {
            return new Inbox(jdbc, transactions, "mail");
        }
    }

    @Test
    void aJdbcTemplateOfASecondDatabaseIsRefusedUnlessItIsChosen() {
        app.close();
        for (var primary : List.of(PrimarySource.class, PrimaryManager.class)) {
            assertRefused("not for the primary DataSource", () -> start(Reports.class, primary, "logging.level.root=off"));
        }
        assertRefused("mainManager is for another DataSource",
            () -> start(UnmanagedReports.class, PrimaryManager.class, "logging.level.root=off"));
        start(Reports.class, PrimarySource.class, OwnInbox.class);
        assertEquals(PROCESSED, inbox.consumer("reports", _ -> {}).process(message("a")));
    }

    /** This data source resets nothing. */
    @Test
    void theHandlerAndTheNextUserHaveTheApplicationsNetworkTimeout() throws SQLException {
        try (Connection connection = database.dataSource().getConnection()) {
            connection.setNetworkTimeout(Runnable::run, 77_000);
            var source = new SingleConnectionDataSource(connection, true);
            var seen = new ArrayList<Integer>();
            var consumer = inboxOn(source).consumer("timeouts", message -> {
                seen.add(DataSourceUtils.getConnection(source).getNetworkTimeout());
                if (message.id().equals("fails")) throw new Inbox.Permanent("no");
            });
            for (var message : messages("works", "fails")) {
                consumer.process(message);
                seen.add(connection.getNetworkTimeout());
            }
            assertEquals(List.of(77_000, 77_000, 77_000, 77_000), seen);
        }
    }

    /** The COMMIT has the lease plus 10 seconds, and the last flush the handler's timeout plus 10 seconds. */
    @Test
    void aShorterNetworkTimeoutDoesNotApplyToTheCommit() throws SQLException {
        try (Connection connection = database.dataSource().getConnection()) {
            connection.setNetworkTimeout(Runnable::run, 77_000);
            var seen = new ArrayList<Object>();
            var spy = (Connection) Proxy.newProxyInstance(
                getClass().getClassLoader(), new Class<?>[] {Connection.class}, (_, method, arguments) -> {
                    if (method.getName().equals("commit")) seen.add(connection.getNetworkTimeout());
                    return method.invoke(connection, arguments);
                });
            var policy = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(90), Duration.ofSeconds(60));
            var flushTimeout = new AtomicInteger();
            var consumer = inboxOn(new SingleConnectionDataSource(spy, true)).consumer("commits", policy, _ ->
                TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                    @Override
                    public void flush() {
                        flushTimeout.set(assertDoesNotThrow(connection::getNetworkTimeout));
                    }
                }));
            consumer.processBatch(messages("twice", "twice"));
            consumer.put(message("stored"));
            assertEquals(List.of(100_000, 100_000, 100_000), seen);
            assertEquals(70_000, flushTimeout.get());
        }
    }

    /** Pgpool-II needs that ROLLBACK. PostgreSQL answers it with a warning. */
    @Test
    void aFailedCommitIsRolledBack() throws SQLException {
        jdbc.execute("CREATE TABLE twice (n integer UNIQUE INITIALLY DEFERRED)");
        try (Connection connection = database.dataSource().getConnection()) {
            var source = new SingleConnectionDataSource(connection, true);
            var consumer = inboxOn(source).consumer("deferred", _ ->
                new JdbcTemplate(source).update("INSERT INTO twice VALUES (1), (1)"));
            assertEquals(Inbox.Outcome.RETRY, consumer.process(message("a")));
            assertEquals("25P01", connection.getWarnings().getSQLState());
        }
    }

    /** A write of this size would fill the send buffer, and block without any deadline. */
    @ParameterizedTest
    @CsvSource({"put, 1", "process, 1", "batch, 4"})
    void aLargeCallSurvivesAVanishedServer(String call, int count) throws Exception {
        try (var source = new FailoverSource(database.dataSource())) {
            var consumer = inboxOn(source).consumer(call, message -> book(message.id())).withBatchSize(4);
            var large = IntStream.range(0, count).mapToObj(it -> new Message("m" + it, null, new byte[300_000])).toList();
            source.silenceNextConnection();
            if (call.equals("put")) {
                consumer.put(large.getFirst());
            } else {
                consumer.processBatch(large);
            }
            assertEquals(1, countLog("has not answered before the deadline"));
            await(() -> {
                consumer.drain();
                return jdbc.queryForObject("SELECT count(*) FROM ledger", Integer.class) == count;
            });
        }
    }
}
