package sequentialinbox;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.postgresql.PGConnection;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The connection of one of our transactions, and the deadline of its statements (W28). The deadline is the socket's read
 * timeout, which costs neither a thread nor a round trip. When it passes, the driver closes the connection.
 */
final class Session implements TransactionSynchronization {
    static final Duration DEADLINE = Duration.ofSeconds(10);

    private static final Logger log = LoggerFactory.getLogger(Inbox.class);

    private final DataSource dataSource;
    private Connection connection;
    private BaseConnection driver;
    /** The application's own timeout. As in JDBC, 0 means none. */
    private int usualMillis;
    /** Guarded by this object, because {@link #abort} must not hit the connection's next user. */
    private boolean isOurs;

    Session(DataSource dataSource) {
        this.dataSource = dataSource;
    }

    /** Call it first in the transaction. */
    synchronized void begin() {
        connection = DataSourceUtils.getConnection(dataSource);
        try {
            usualMillis = connection.getNetworkTimeout();
            driver = connection.unwrap(BaseConnection.class);
        } catch (SQLException error) {
            throw new CannotGetJdbcConnectionException("the inbox needs a connection of the PostgreSQL driver", error);
        }
        isOurs = true;
        TransactionSynchronizationManager.registerSynchronization(this);
        limit(DEADLINE);
    }

    /** Sets the deadline of each following statement. With null, only the application's own timeout applies. */
    void limit(Duration deadline) {
        var millis = deadline == null ? 0 : (int) Math.min(deadline.toMillis(), Integer.MAX_VALUE);
        try {
            connection.setNetworkTimeout(Runnable::run,
                millis == 0 || usualMillis == 0 ? Math.max(millis, usualMillis) : Math.min(millis, usualMillis));
        } catch (SQLException closed) {
            log.trace("the next statement will report this", closed);
        }
    }

    /** False after an SQL error, and after a ROLLBACK. The server reports that with each answer. */
    boolean isInTransaction() {
        return driver.getTransactionState() == TransactionState.OPEN;
    }

    /** After an SQL error, it has not ended yet, and a savepoint can still save it. */
    boolean hasEnded() {
        return driver.getTransactionState() == TransactionState.IDLE;
    }

    /** Costs a round trip. */
    int isolation() throws SQLException {
        return connection.getTransactionIsolation();
    }

    /** Whether this error means that a deadline of this connection has passed. */
    boolean wasSilent(Throwable error) {
        return driver != null && Errors.isSilence(error) && driver.getQueryExecutor().isClosed();
    }

    /** For a closed connection, whose statement would otherwise go on waiting for a lock. It does not block. */
    void cancelInBackground() {
        var unused = CompletableFuture.runAsync(() -> {
            try {
                driver.getQueryExecutor().sendQueryCancel();
            } catch (SQLException error) {
                log.debug("cannot cancel a statement", error);
            }
        }, Attempt.THREADS);
    }

    /** Ends the transaction from another thread. The server notices a closed socket only between statements. */
    synchronized void abort() {
        if (!isOurs) return;
        try {
            try {
                connection.unwrap(PGConnection.class).cancelQuery();
            } finally {
                connection.abort(Runnable::run);
            }
        } catch (SQLException closed) {
            log.debug("cannot cancel a statement", closed);
        }
        Pools.replace(dataSource, connection);
    }

    /** The application's callbacks after the commit get its own timeout back. */
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    /** For COMMIT and ROLLBACK. */
    @Override
    public void beforeCompletion() {
        limit(DEADLINE);
    }

    @Override
    public void afterCommit() {
        afterCompletion(STATUS_COMMITTED);
    }

    /** Not every pool resets the timeout. */
    @Override
    public synchronized void afterCompletion(int status) {
        if (isOurs) limit(null);
        isOurs = false;
    }
}
