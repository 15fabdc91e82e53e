package shop;

import java.util.concurrent.atomic.AtomicBoolean;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import sequentialinbox.Inbox;

/** The starter of 0.13.0 has added no public item. A put is repeated if a listener has swallowed an SQL error. */
@EnableAutoConfiguration
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var jdbc = app.getBean(JdbcTemplate.class);
            var isFirst = new AtomicBoolean(true);
            app.getBean(ConfigurableTransactionManager.class).addListener(new TransactionExecutionListener() {
                @Override
                public void beforeCommit(TransactionExecution transaction) {
                    try {
                        if (isFirst.getAndSet(false)) jdbc.execute("INSERT INTO audit VALUES (NULL)");
                    } catch (DataAccessException error) {
                        results.println("swallowed");
                    }
                }
            });
            var consumer = app.getBean(Inbox.class).consumer("audited", message -> results.println("handled " + message.id()));
            consumer.put(new Inbox.Message("evt-1", null, null));
            consumer.drain();
        }
    }
}
