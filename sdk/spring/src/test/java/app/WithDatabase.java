package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.AppenderBase;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.StringJoiner;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BooleanSupplier;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.context.annotation.ImportCandidates;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.jdbc.core.JdbcTemplate;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

/** The base of the tests of what the conformance suite cannot express. Each class gets a database. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Timeout(value = 180, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class WithDatabase {
    static final Inbox.Policy AT_ONCE = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(30), null);
    static final int ROUNDS = 5;

    /** The names of auto-configurations. An application starts much faster without the others. */
    enum Feature {
        JDBC("Inbox|InboxKafka|InboxRabbit|DataSource|DataSourceTransactionManager|JdbcTemplate|Transaction|Aop"
            + "|ApplicationAvailability|Lifecycle|PropertyPlaceholder|ConfigurationProperties"),
        JPA("HibernateJpa"),
        KAFKA("Kafka"),
        RABBIT("Rabbit"),
        METRICS("Metrics|KafkaMetrics|SimpleMetricsExport|CompositeMeterRegistry|Observation"),
        TRACES("MicrometerTracing|Brave"),
        HEALTH("Endpoint|HealthEndpoint|HealthContributor|HealthContributorRegistry"),
        ALL("\\w+");

        final String names;

        Feature(String names) {
            this.names = names;
        }
    }

    @EnableAutoConfiguration
    static class Application {}

    /** What the inbox has logged since the application has started. */
    final List<String> log = new CopyOnWriteArrayList<>();
    TestDatabase database;
    ConfigurableApplicationContext app;
    Inbox inbox;
    JdbcTemplate jdbc;
    /** The address of all brokers. It never answers, because the tests replace the clients with mocks. */
    private ServerSocket silence;
    private volatile boolean isOutage;
    private volatile String endOfOutage;

    @BeforeAll
    void createDatabase() throws IOException {
        database = TestDatabase.create();
        silence = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
    }

    /** Starts an application with a pool of two. A part is a class with beans, a Feature, or "property=value". */
    void start(Object... parts) {
        var builder = new SpringApplicationBuilder(Application.class).registerShutdownHook(false);
        var features = new StringJoiner("|", ".*\\.(", ")AutoConfiguration").add(Feature.JDBC.names);
        var address = "127.0.0.1:" + silence.getLocalPort();
        builder.properties(database.properties()).properties(
            "inbox.schema=mail", "spring.datasource.hikari.maximum-pool-size=2", "logging.level.root=warn",
            "spring.main.banner-mode=off", "spring.lifecycle.timeout-per-shutdown-phase=100ms",
            "spring.kafka.bootstrap-servers=" + address, "spring.kafka.admin.auto-create=false",
            "spring.kafka.consumer.group-id=tests", "spring.rabbitmq.addresses=" + address);
        for (var part : parts) {
            if (part instanceof Class<?> beans) builder.sources(beans);
            if (part instanceof Feature feature) features.add(feature.names);
            if (part instanceof String property) builder.properties(property);
        }
        var others = ImportCandidates.load(AutoConfiguration.class, null).getCandidates().stream()
            .filter(it -> !it.matches(features.toString())).toList();
        app = builder.properties("spring.autoconfigure.exclude=" + String.join(",", others)).run();
        captureLog();
        inbox = app.getBean(Inbox.class);
        jdbc = app.getBean(JdbcTemplate.class);
        if (jdbc.queryForObject("SELECT to_regnamespace('mail') IS NULL", Boolean.class)) inbox.install();
        takeLedger();
    }

    private void captureLog() {
        var appender = new AppenderBase<ILoggingEvent>() {
            @Override
            protected void append(ILoggingEvent event) {
                log.add(event.getFormattedMessage());
                if (endOfOutage != null && event.getFormattedMessage().contains(endOfOutage)) setOutage(false);
            }
        };
        appender.start();
        log.clear();
        var logger = (Logger) LoggerFactory.getLogger(Inbox.class);
        logger.detachAndStopAllAppenders();
        logger.addAppender(appender);
    }

    @AfterEach
    void stop() {
        if (app != null) app.close();
        setOutage(false);
    }

    @AfterAll
    void dropDatabase() throws IOException {
        database.drop();
        silence.close();
    }

    static Inbox inboxOn(DataSource source) {
        return new Inbox(new JdbcTemplate(source), new Inbox.Transactions(source, new DefaultListableBeanFactory()), "mail");
    }

    static Message message(String id) {
        return new Message(id, null, null);
    }

    static List<Message> messages(String... ids) {
        return Stream.of(ids).map(WithDatabase::message).toList();
    }

    void book(String id) {
        jdbc.update("INSERT INTO ledger (id) VALUES (?)", id);
    }

    List<String> takeLedger() {
        return jdbc.queryForList("WITH l AS (DELETE FROM ledger RETURNING *) SELECT id FROM l ORDER BY entry", String.class);
    }

    /** Returns how many transactions have had these four messages of a new consumer, all of which must be processed once. */
    int countTransactionsOfFour(UnaryOperator<Inbox.Consumer> options, Inbox.Handler handler) {
        var consumer = inbox.consumer(UUID.randomUUID().toString(), message -> {
            book(message.id());
            handler.handle(message);
        }).withBatchSize(4);
        var outcomes = options.apply(consumer).processBatch(messages("a", "b", "c", "d"));
        assertEquals(Collections.nCopies(4, Inbox.Outcome.PROCESSED), outcomes);
        var count = jdbc.queryForObject("SELECT count(DISTINCT xmin::text) FROM ledger", Integer.class);
        assertEquals(List.of("a", "b", "c", "d"), takeLedger());
        return count;
    }

    /** A busy machine can make any handler slow, which fails its batch. */
    void awaitBatch(Inbox.Handler handler) throws InterruptedException {
        await(() -> countTransactionsOfFour(it -> it, handler) == 1);
    }

    /** In one round, the batch could have failed only because the handler was slow. */
    void assertRunsAlone(Inbox.Handler handler) {
        for (int i = 0; i < ROUNDS; i++) assertEquals(4, countTransactionsOfFour(it -> it, handler));
    }

    /** During it, the inbox can neither process nor store a message. */
    void setOutage(boolean isOn) {
        if (isOn == isOutage) return;
        isOutage = isOn;
        endOfOutage = null;
        database.jdbc().execute(isOn ? "ALTER SCHEMA mail RENAME TO gone" : "ALTER SCHEMA gone RENAME TO mail");
    }

    /** The thread that logs the text ends it. In the middle of a call, its end would get the message postponed. */
    void startOutageUntilLog(String text) {
        setOutage(true);
        endOfOutage = text;
    }

    long countLog(String text) {
        return log.stream().filter(it -> it.contains(text)).count();
    }

    /** The innermost cause must have the text. */
    static void assertRefused(String text, Executable call) {
        var cause = NestedExceptionUtils.getMostSpecificCause(assertThrows(RuntimeException.class, call));
        assertTrue(cause.getMessage().contains(text), cause::toString);
    }

    /** The test's timeout interrupts it. */
    static void await(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) Thread.sleep(20);
    }
}
