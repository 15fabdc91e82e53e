package app;

import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.springframework.core.io.ClassPathResource;

/** The headline of a real error, which the console shows, has no value of the statement. */
class JpaHeadlinesTest extends WithApplication {
    private static final String INSERT = "INSERT INTO ledger (id) VALUES (?)";

    static class Store {
        @PersistenceContext EntityManager jpa;
    }

    @Override
    Object[] parts() {
        return new Object[] {Feature.JPA, Store.class};
    }

    @Test
    void withJdbcTemplateItsBatchesAndJpa() throws IOException {
        jdbc.execute(new ClassPathResource("failing.sql").getContentAsString(StandardCharsets.UTF_8));
        jdbc.execute("ALTER TABLE ledger ADD CHECK (is_acceptable(id))");
        var jpa = app.getBean(Store.class).jpa;
        check(jdbc::execute, this::book);
        // The driver's error for a batch has the statement with its parameters in the first line.
        check(jdbc::batchUpdate, value -> jdbc.batchUpdate(INSERT, List.<Object[]>of(new Object[] {value})));
        check(statement -> jpa.createNativeQuery(statement).executeUpdate(),
            value -> jpa.createNativeQuery(INSERT).setParameter(1, value).executeUpdate());
    }

    private void check(Consumer<String> run, Consumer<String> insert) {
        for (var row : jdbc.queryForList("TABLE failing")) {
            inbox.consumer("plain", _ -> {
                if (row.get("statement") instanceof String statement) run.accept(statement);
                else insert.accept((String) row.get("value"));
            }).process(message((String) row.get("id")));
        }
        assertEquals("", jdbc.queryForObject("SELECT wrong_headlines('mail')", String.class));
        jdbc.execute("DELETE FROM mail.sequenced_message");
    }
}
