package sequentialinbox.internal.inbox;

import java.sql.Connection;
import java.sql.SQLException;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.QueryExecutor;
import org.postgresql.core.TransactionState;

/** The driver's own connection below the pool's wrapper, for what JDBC cannot tell or do. */
public final class PgjdbcInternals {
    private final BaseConnection driver;

    public PgjdbcInternals(Connection connection) throws SQLException {
        driver = connection.unwrap(BaseConnection.class);
    }

    public static void check() {
        new Library("the PostgreSQL driver").check(() -> {
            var _ = BaseConnection.class.getMethod("execSQLUpdate", String.class);
            var _ = BaseConnection.class.getMethod("getQueryExecutor");
            var _ = BaseConnection.class.getMethod("getTransactionState");
            for (var name : new String[] {"abort", "isClosed", "processNotifies", "sendQueryCancel"}) {
                var _ = QueryExecutor.class.getMethod(name);
            }
            var _ = TransactionState.valueOf("IDLE");
            var _ = TransactionState.valueOf("OPEN");
        });
    }

    /** Whether a transaction is open and healthy, as the server has reported with its last answer. */
    public boolean isInTransaction() {
        return driver.getTransactionState() == TransactionState.OPEN;
    }

    boolean isIdle() {
        return driver.getTransactionState() == TransactionState.IDLE;
    }

    boolean isSocketClosed() {
        return driver.getQueryExecutor().isClosed();
    }

    void closeSocket() {
        driver.getQueryExecutor().abort();
    }

    /** Unlike the public cancelQuery(), this also works after the connection was closed. */
    void cancel() throws SQLException {
        driver.getQueryExecutor().sendQueryCancel();
    }

    /** Unlike rollback(), this sends the statement even if the driver knows that the transaction has ended. */
    void sendRollback() throws SQLException {
        driver.execSQLUpdate("ROLLBACK");
    }

    /**
     * Whether a COPY is unfinished, for which each later statement would wait. The driver has no method that tells, so this
     * provokes the wait with the thread's interrupt flag set, which makes it throw at once. Call it inside a transaction,
     * where processNotifies() does nothing else.
     */
    boolean isInCopy() {
        var wasInterrupted = Thread.interrupted();
        Thread.currentThread().interrupt();
        try {
            driver.getQueryExecutor().processNotifies();
            return false;
        } catch (SQLException _) {
            return true;
        } finally {
            if (!wasInterrupted) Thread.interrupted();
        }
    }
}
