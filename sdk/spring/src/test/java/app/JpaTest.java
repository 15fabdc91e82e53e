package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.Table;
import jakarta.persistence.Version;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import sequentialinbox.Inbox;

class JpaTest extends WithApplication {
    @Entity(name = "Stock")
    @Table(name = "stock")
    static class Stock {
        @Id int sku;
        int available;
        @Version int version;
    }

    static class Warehouse {
        @PersistenceContext EntityManager jpa;

        @Transactional(isolation = Isolation.SERIALIZABLE)
        public void reserve(int sku) {
            jpa.find(Stock.class, sku).available--;
        }
    }

    @Override
    Object[] parts() {
        return new Object[] {Feature.JPA, Warehouse.class, "spring.jpa.hibernate.ddl-auto=create"};
    }

    @Test
    void aVersionConflictUsesNoAttemptAndNoBackoff() throws InterruptedException {
        jdbc.update("INSERT INTO stock (sku, available, version) VALUES (1, 10, 0)");
        var attempts = new ArrayList<Integer>();
        var consumer = inbox.consumer("versions", new Inbox.Policy(1, Duration.ofHours(1), Duration.ofHours(1)), message -> {
            attempts.add(message.attempts());
            app.getBean(Warehouse.class).reserve(1);
            if (attempts.size() == 1) database.jdbc().update("UPDATE stock SET available = 9, version = 1");
        });
        assertEquals(RETRY, consumer.process(message("a")));
        await(() -> {
            consumer.drain();
            return attempts.size() == 2;
        });
        assertEquals(List.of(0, 0), attempts);
        assertEquals(8, jdbc.queryForObject("SELECT available FROM stock", Integer.class));
        assertEquals(1, countLog("Warehouse.reserve asks for the isolation level SERIALIZABLE"));
    }

    @Test
    void theIsolationLevelAndPutInTransactionWorkWithJpa() {
        var next = inbox.consumer("next", message -> book(message.id()));
        var consumer = inbox.consumer("strict", AT_ONCE, message ->
            next.putInTransaction(message(jdbc.queryForObject("SHOW transaction_isolation", String.class))))
            .withIsolation(Isolation.SERIALIZABLE);
        assertEquals(PROCESSED, consumer.process(message("a")));
        next.drain();
        assertEquals(List.of("serializable"), takeLedger());
    }
}
