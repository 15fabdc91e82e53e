package conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceException;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.sql.Connection;
import java.time.Duration;
import java.util.HexFormat;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.boot.logging.LogLevel;
import org.springframework.boot.logging.LoggingSystem;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionTemplate;
import shop.Inbox;

/**
 * Drives the Spring example's Inbox.java, with the line protocol that ../README.md describes. It has JDBC's transaction
 * manager, or JPA's if the environment variable JPA is set.
 */
final class SpringDriver {
    private static final Inbox.Policy WORKER = new Inbox.Policy(5, Duration.ofHours(1), Duration.ofSeconds(5));

    @EnableTransactionManagement
    @Import(Inbox.Transactions.class)
    static class Beans {
        @Bean
        HikariDataSource pool() {
            var env = System.getenv();
            var pool = new HikariDataSource();
            pool.setJdbcUrl(
                "jdbc:postgresql://%s:%s/%s".formatted(env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE")));
            pool.setUsername(env.get("PGUSER"));
            pool.setMinimumIdle(0);
            pool.setMaximumPoolSize(4);
            return pool;
        }

        @Bean
        PlatformTransactionManager transactionManager(HikariDataSource pool) {
            if (System.getenv("JPA") == null) return new JdbcTransactionManager(pool);
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(pool);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setPackagesToScan("conformance");
            factory.afterPropertiesSet();
            return new JpaTransactionManager(factory.getObject());
        }

        @Bean
        Inbox inbox(HikariDataSource pool, Inbox.Transactions transactions) {
            return new Inbox(new JdbcTemplate(pool), transactions);
        }
    }

    private final ApplicationContext beans;
    private final JdbcTemplate jdbc;

    private SpringDriver(ApplicationContext beans) {
        this.beans = beans;
        jdbc = new JdbcTemplate(beans.getBean(HikariDataSource.class));
    }

    public static void main(String[] arguments) {
        var answers = System.out;
        System.setOut(System.err);
        LoggingSystem.get(SpringDriver.class.getClassLoader()).setLogLevel(null, LogLevel.INFO);
        try (var beans = new AnnotationConfigApplicationContext(Beans.class)) {
            beans.registerShutdownHook();
            var driver = new SpringDriver(beans);
            new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().forEach(line -> {
                try {
                    driver.run(line.split(" ", -1));
                    answers.println("ok");
                } catch (RuntimeException error) {
                    answers.println("error " + error.toString().replace('\n', ' '));
                }
            });
        }
    }

    private void run(String[] words) {
        var name = text(words[1]);
        var position = words[6].equals("-") ? null : Long.valueOf(text(words[6]));
        var message = new Inbox.Message(
            text(words[2]), text(words[3]), bytes(words[4]), text(words[5]), position, bytes(words[8]), text(words[7]));
        var policy = words[0].equals("work") ? WORKER : Inbox.Policy.DEFAULT;
        var consumer = beans.getBean(Inbox.class).consumer(name, policy, it -> handle(name, it));
        switch (words[0]) {
            case "deliver", "deliver_text" -> consumer.process(message);
            case "deliver_and_roll_back" -> rollBackAfter(() -> consumer.process(message));
            case "put" -> consumer.put(message);
            case "drain" -> consumer.drain();
            case "work" -> consumer.work(3);
            case "autocommit" -> jdbc.queryForList("SELECT inbox.inbox_take(?, ?, NULL, NULL)", name, message.id());
            default -> throw new IllegalArgumentException(words[0]);
        }
    }

    /** A caller with its own transaction. */
    private void rollBackAfter(Runnable work) {
        beans.getBean(Inbox.Transactions.class).run(() -> {
            work.run();
            TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
            return null;
        });
    }

    private void handle(String name, Inbox.Message m) throws Exception {
        var values = Stream.<Object>of(name, m.id(), m.context(), m.payload(), m.type(), m.position(), m.headers(), m.key())
            .map(it -> it instanceof String text ? text.replace('\0', '\ufffd') : it).toArray();
        var fault = jdbc.queryForObject("SELECT effect(?, ?, ?, ?, ?, ?, ?, ?)", String.class, values);
        var manager = beans.getBean(PlatformTransactionManager.class);
        switch (fault) {
            case "swallow" -> swallow(() -> jdbc.queryForList("SELECT 1 / 0"));
            case "swallow_nested" -> swallow(() -> new TransactionTemplate(manager).execute(status -> {
                throw new PersistenceException("a method that has joined the transaction fails");
            }));
            case "swallow_jpa" -> swallow(() -> jpa(manager).createNativeQuery("SELECT 1 / 0").getResultList());
            case "abort" -> TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
            case "commit" -> connection().commit();
            case "rollback" -> connection().rollback();
            case "crash" -> Runtime.getRuntime().halt(1);
            case "error" -> throw new StackOverflowError();
            case "permanent" -> throw new Inbox.Permanent("the handler refused");
            case "postpone" -> throw new Inbox.Postpone(Duration.ofHours(1));
            case "raise", "idle" -> throw new IllegalStateException(
                "the handler failed € " + (m.payload() == null ? "" : new String(m.payload(), UTF_8)) + " \0");
            default -> {}
        }
    }

    private static void swallow(Supplier<?> work) {
        try {
            work.get();
        } catch (DataAccessException | PersistenceException swallowed) {
            // This mistake is the test.
        }
    }

    private Connection connection() {
        return DataSourceUtils.getConnection(beans.getBean(HikariDataSource.class));
    }

    private static EntityManager jpa(PlatformTransactionManager manager) {
        var factory = ((JpaTransactionManager) manager).getEntityManagerFactory();
        return SharedEntityManagerCreator.createSharedEntityManager(factory);
    }

    private static byte[] bytes(String word) {
        return word.equals("-") ? null : HexFormat.of().parseHex(word);
    }

    private static String text(String word) {
        return bytes(word) == null ? null : new String(bytes(word), UTF_8);
    }
}
