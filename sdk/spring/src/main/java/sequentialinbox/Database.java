package sequentialinbox;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.function.Supplier;
import org.springframework.core.io.ClassPathResource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.StatementCallback;
import org.springframework.util.Assert;

/** The inbox in one schema of one database. */
record Database(JdbcTemplate jdbc, TransactionRunner transactions, String schema) {
    Database {
        Assert.hasLength(schema, "inbox.schema must not be empty");
    }

    /** Returns the qualified name of one of the inbox's functions. */
    String function(String name) {
        return '"' + schema.replace("\"", "\"\"") + "\"." + name;
    }

    <T> T transaction(Supplier<T> work) {
        try {
            return transactions.run(work);
        } catch (RuntimeException error) {
            leaveReadOnlyServer(error);
            throw error;
        }
    }

    /** After a failover, the pool's connections to the old primary stay healthy, but cannot write. */
    void leaveReadOnlyServer(Throwable error) {
        if (Errors.hasSqlstate(error, "25006")) Pools.replaceAll(transactions.dataSource());
    }

    void install() {
        var script = script();
        transaction(() -> {
            jdbc.queryForList("SELECT set_config('inbox_install.schema', ?, true),"
                + " set_config('inbox_install.keep_newer', 'on', true)", schema);
            // With execute(String), an error would quote the whole file.
            return jdbc.execute((StatementCallback<Boolean>) statement -> statement.execute(script));
        });
    }

    private static String script() {
        try {
            return new ClassPathResource("inbox.sql", Database.class).getContentAsString(UTF_8);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Throws only if the server says that the inbox is missing, and not during an outage. */
    void checkInstalled() {
        try {
            transaction(() -> jdbc.queryForList("SELECT FROM " + function("inbox_poll") + "('') LIMIT 0"));
        } catch (RuntimeException error) {
            throwIfNotInstalled(error);
        }
    }

    /** For the error of a poll. */
    void throwIfNotInstalled(RuntimeException error) {
        if (!Errors.hasSqlstate(error, "3F000", "42883")) return;
        throw new IllegalStateException("the inbox is not installed in the schema \"" + schema + "\": install it with"
            + " a migration or Inbox.install(), or set inbox.schema", error);
    }
}
