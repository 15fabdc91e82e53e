package sequentialinbox.internal.inbox;

import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.util.Assert;

/** The inbox in one schema of one database. */
public final class Database {
    private final JdbcTemplate jdbc;
    private final TransactionRunner transactions;
    private final String schema;
    private final CommitTrials commits = new CommitTrials();

    public Database(JdbcTemplate jdbc, TransactionRunner transactions, String schema) {
        Assert.hasLength(schema, "inbox.schema must not be empty");
        this.jdbc = jdbc;
        this.transactions = transactions;
        this.schema = schema;
    }

    public JdbcTemplate jdbc() {
        return jdbc;
    }

    public TransactionRunner transactions() {
        return transactions;
    }

    String schema() {
        return schema;
    }

    @SuppressWarnings("ReferenceEquality") // a pool is only the same as itself
    public boolean isSameInbox(Database other) {
        return transactions.dataSource() == other.transactions.dataSource() && schema.equals(other.schema);
    }

    /** Returns the qualified name of one of the inbox's objects. */
    public String qualified(String name) {
        return '"' + schema.replace("\"", "\"\"") + "\"." + name;
    }

    /**
     * Runs a transaction whose COMMIT may have to wait for a synchronous standby. The work must end with
     * {@link Session#expectCommit}. While an earlier COMMIT is still waiting for the standby, the transaction does not
     * even begin, because it could not commit.
     */
    public <T> T replicatedTransaction(Function<Session, T> work) {
        commits.awaitNoTrial();
        LastListener.addTo(transactions.manager());
        return transaction(work);
    }

    /** Runs the work in a new transaction, whose statements have a deadline. */
    <T> T transaction(Function<Session, T> work) {
        var session = new Session(transactions.dataSource(), commits);
        var failure = new AtomicReference<RuntimeException>();
        try {
            var result = transactions.run(() -> {
                try {
                    session.begin();
                    return work.apply(session);
                } catch (RuntimeException error) {
                    // If the connection is lost, the rollback fails too, and Spring would throw only that error.
                    failure.set(error);
                    session.closeIfOutdated(error);
                    TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
                    return null;
                }
            });
            if (failure.get() == null) return result;
        } catch (RuntimeException error) {
            if (!failure.compareAndSet(null, error)) failure.get().addSuppressed(error);
        } finally {
            if (failure.get() != null) session.afterFailure(failure.get());
            // A missed COMMIT is counted first, so that the next one that is tried gets the doubled deadline.
            commits.release(session);
        }
        throw failure.get();
    }

    /** Throws if the inbox is not installed, or if the role may not poll it. An outage passes this check. */
    public void checkCanPoll() {
        try {
            transaction(_ -> jdbc.queryForList("SELECT FROM " + qualified("inbox_poll") + "('') LIMIT 0"));
        } catch (RuntimeException error) {
            throwIfCannotPoll(error);
        }
    }

    /** Throws if a poll's error means that the inbox or a privilege is missing, which no retry can repair (W25). */
    public void throwIfCannotPoll(RuntimeException error) {
        if (Errors.isOutage(error)) return; // a refused login has 42501 too
        if (Errors.hasSqlstate(error, "42501")) {
            throw new IllegalStateException("the role may not poll the inbox: call inbox_grant(role, 'consumer')", error);
        }
        if (!Errors.hasSqlstate(error, "3F000", "42883")) return;
        throw new IllegalStateException("the inbox is not installed in the schema \"" + schema + "\": install it with"
            + " a migration or Inbox.install(), or set inbox.schema", error);
    }
}
