package sequentialinbox;

import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.util.Assert;

/** The inbox in one schema of one database. */
final class Database {
    private static final Logger log = LoggerFactory.getLogger(Inbox.class);
    /** For so long after a missed deadline, takes and puts pay a round trip to tell a wait from a silent connection. */
    private static final long WARY_MILLIS = 600_000;

    private final JdbcTemplate jdbc;
    private final TransactionRunner transactions;
    private final String schema;
    private volatile long waryUntil = Long.MIN_VALUE;

    Database(JdbcTemplate jdbc, TransactionRunner transactions, String schema) {
        Assert.hasLength(schema, "inbox.schema must not be empty");
        this.jdbc = jdbc;
        this.transactions = transactions;
        this.schema = schema;
    }

    JdbcTemplate jdbc() {
        return jdbc;
    }

    TransactionRunner transactions() {
        return transactions;
    }

    boolean isSameInbox(Database other) {
        return transactions.dataSource() == other.transactions.dataSource() && schema.equals(other.schema);
    }

    /** Returns the qualified name of one of the inbox's objects. */
    String qualified(String name) {
        return '"' + schema.replace("\"", "\"\"") + "\"." + name;
    }

    /** Runs the work in a new transaction, whose statements have a deadline. */
    <T> T transaction(Function<Session, T> work) {
        var session = new Session(transactions.dataSource());
        var failure = new AtomicReference<RuntimeException>();
        try {
            var result = transactions.run(() -> {
                try {
                    session.begin();
                    return work.apply(session);
                } catch (RuntimeException error) {
                    // If the connection is lost, the rollback fails too, and Spring would throw only that error.
                    failure.set(error);
                    TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
                    return null;
                }
            });
            if (failure.get() == null) return result;
        } catch (RuntimeException error) {
            if (!failure.compareAndSet(null, error)) failure.get().addSuppressed(error);
        }
        if (session.wasSilent(failure.get())) leaveSilentServer(session);
        leaveReadOnlyServer(failure.get());
        throw failure.get();
    }

    boolean wasSilentLately() {
        return Time.now() < waryUntil;
    }

    /** The pool's other connections are probably silent too, and its own check would wait for each of them in turn. */
    private void leaveSilentServer(Session session) {
        log.warn("the database has not answered before the deadline, so the pool's connections are replaced");
        waryUntil = Time.now() + WARY_MILLIS;
        session.cancelInBackground();
        Pools.replaceAll(transactions.dataSource());
    }

    /** After a failover, the pool's connections to the old primary stay healthy, but cannot write. */
    void leaveReadOnlyServer(Throwable error) {
        if (Errors.hasSqlstate(error, "25006")) Pools.replaceAll(transactions.dataSource());
    }

    void install() {
        Installer.install(this, schema);
    }

    /** Throws only if the server says that the inbox is missing, and not during an outage. */
    void checkInstalled() {
        try {
            transaction(session -> jdbc.queryForList("SELECT FROM " + qualified("inbox_poll") + "('') LIMIT 0"));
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
