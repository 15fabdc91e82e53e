package app;

import java.time.Duration;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import sequentialinbox.Inbox;
import sequentialinbox.Inbox.Message;

/**
 * The base of the tests of what the conformance suite cannot express. Each class gets a database, and each test an
 * application with a pool of two connections.
 */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Timeout(value = 180, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class WithApplication {
    static final Inbox.Policy AT_ONCE = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(30));

    @EnableAutoConfiguration
    static class Application {}

    TestDatabase database;
    ConfigurableApplicationContext app;
    Inbox inbox;
    JdbcTemplate jdbc;

    @BeforeAll
    void createDatabase() {
        database = TestDatabase.create();
    }

    @BeforeEach
    void start() {
        app = new SpringApplicationBuilder(Application.class).sources(beans()).properties(database.properties())
            .properties("inbox.schema=mail", "spring.datasource.hikari.maximum-pool-size=2", "logging.level.root=warn",
                "spring.main.banner-mode=off", "spring.lifecycle.timeout-per-shutdown-phase=100ms")
            .run();
        inbox = app.getBean(Inbox.class);
        jdbc = app.getBean(JdbcTemplate.class);
        inbox.install();
        takeLedger();
    }

    Class<?>[] beans() {
        return new Class<?>[0];
    }

    @AfterEach
    void stop() {
        app.close();
    }

    @AfterAll
    void dropDatabase() {
        database.drop();
    }

    static Message message(String id) {
        return new Message(id, null, null);
    }

    static List<Message> messages(String... ids) {
        return Stream.of(ids).map(WithApplication::message).toList();
    }

    void book(String id) {
        jdbc.update("INSERT INTO ledger (id) VALUES (?)", id);
    }

    List<String> takeLedger() {
        return jdbc.queryForList("WITH l AS (DELETE FROM ledger RETURNING *) SELECT id FROM l ORDER BY entry", String.class);
    }

    /** The test's timeout interrupts it. */
    static void await(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) Thread.sleep(20);
    }
}
