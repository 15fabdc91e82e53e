package sequentialinbox;

import static sequentialinbox.Log.log;

import java.net.SocketTimeoutException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.springframework.dao.DataAccessResourceFailureException;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The connection of one of our transactions, and the deadline of its statements (W28). The deadline is the socket's read
 * timeout, which costs neither a thread nor a round trip. When it passes, the driver closes the connection.
 *
 * <p>A COMMIT is never cancelled, because it would stop waiting for the standby and report success (W40).
 */
final class Session implements TransactionSynchronization {
    static final Duration DEADLINE = Duration.ofSeconds(10);

    private final DataSource dataSource;
    private final CommitTrials commits;
    private Connection connection;
    private BaseConnection driver;
    /** The application's own timeout. As in JDBC, 0 means none. */
    private int usualMillis;
    private boolean willCommit;
    private boolean isReplicated;
    /** Null unless the last statement may rightly wait. */
    private Patience.Wait wait;
    private long timesOutAt;
    private SQLException lostCommit;
    /** Null until a commit has returned. */
    private Boolean hasCommitted;
    // This object guards these fields, because abort() must hit neither the connection's next user nor a COMMIT.
    private boolean isOurs;
    private boolean isCommitting;

    Session(DataSource dataSource, CommitTrials commits) {
        this.dataSource = dataSource;
        this.commits = commits;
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
        // An open transaction becomes ours, because a DataSource may begin each one, say to set a tenant.
        if (!isInTransaction() && !hasEnded()) throw discard("the pool has handed out a connection in a failed transaction");
    }

    /** Sets the deadline of each following statement. With null, only the application's own timeout applies. */
    synchronized void limit(Duration deadline) {
        isCommitting = false;
        wait = null;
        setTimeout(deadline, usualMillis);
    }

    /** The next statement may rightly wait. */
    void allow(Patience.Wait allowed) {
        limit(allowed.deadline());
        wait = allowed;
    }

    /** The next statement is a COMMIT that a standby may have to confirm. A shorter socketTimeout would pile those up. */
    void expectCommit(Duration lease) {
        commits.take(this);
        isReplicated = true;
        wait = commits.start(lease);
        synchronized (this) {
            isCommitting = true;
            setTimeout(wait.deadline(), 0);
        }
    }

    private void setTimeout(Duration deadline, int otherMillis) {
        var millis = deadline == null ? 0 : (int) Math.min(deadline.toMillis(), Integer.MAX_VALUE);
        var shorter = millis == 0 || otherMillis == 0 ? Math.max(millis, otherMillis) : Math.min(millis, otherMillis);
        timesOutAt = shorter == 0 ? Long.MAX_VALUE : Time.now() + shorter;
        try {
            connection.setNetworkTimeout(Runnable::run, shorter);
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

    /**
     * After {@link #expectCommit}, a listener may have swallowed an SQL error. COMMIT would roll back, and report success.
     * Before that, inbox_done() is still to come, which names the error and keeps the connection.
     */
    synchronized void checkCanCommit() {
        if (isReplicated && !isInTransaction()) throw discard("the transaction has failed or ended before its COMMIT");
    }

    /**
     * Whether the commit that has just returned has ended the transaction. A wrapper of the connection can ignore it, or
     * only release a savepoint. The first answer stays, because a callback's query can begin another transaction.
     */
    boolean hasCommitted() {
        try {
            // If JPA has released the connection, the driver's state is that of its next user.
            if (hasCommitted == null) hasCommitted = hasEnded() || connection.isClosed();
        } catch (SQLException error) {
            hasCommitted = false;
        }
        return hasCommitted;
    }

    /** Returns the error of a lost connection, so that the caller goes on with another one. */
    private RuntimeException discard(String reason) {
        close();
        Pools.replace(dataSource, connection);
        return new DataAccessResourceFailureException(reason, new SQLException(reason, "08003"));
    }

    /** Costs a round trip. */
    int isolation() throws SQLException {
        return connection.getTransactionIsolation();
    }

    /** After a missed deadline, the connection is closed, but its statement would go on waiting for a lock. */
    synchronized void afterFailure(Throwable error) {
        if (lostCommit != null) error.addSuppressed(lostCommit);
        if (driver == null || !Errors.isSilence(error) || !driver.getQueryExecutor().isClosed()) return;
        log.warn("the database has not answered before the deadline, so a connection is closed");
        if (wait != null) wait.onMiss().run();
        if (!isCommitting) Threads.POOL.execute(this::cancel);
    }

    /** Ends the transaction from another thread. The server notices a closed socket only between statements. */
    synchronized void abort() {
        if (!isOurs) return;
        if (!isCommitting) cancel();
        close();
        Pools.replace(dataSource, connection);
    }

    private void cancel() {
        try {
            driver.getQueryExecutor().sendQueryCancel();
        } catch (SQLException error) {
            log.debug("cannot cancel a statement", error);
        }
    }

    /** A session of a demoted primary, or with an old library, looks healthy, but our calls need a new one (W24). */
    void closeIfOutdated(RuntimeException error) {
        if (Errors.hasSqlstate(error, Errors.READ_ONLY) || Errors.hasOutdatedLibrary(error)) close();
    }

    /**
     * If a handler has left a COPY unfinished, the driver would let each later statement wait for it for ever, also a
     * rollback. Only an interrupt shows that wait. Inside a transaction, processNotifies() does nothing else.
     */
    void closeIfInCopy() {
        if (hasEnded()) return;
        var wasInterrupted = Thread.interrupted();
        Thread.currentThread().interrupt();
        try {
            driver.getQueryExecutor().processNotifies();
        } catch (SQLException waited) {
            log.warn("a handler has left a COPY unfinished, so its connection is closed");
            close();
        } finally {
            if (!wasInterrupted) Thread.interrupted();
        }
    }

    /** The pool drops the connection when the rollback fails. */
    private void close() {
        driver.getQueryExecutor().abort();
    }

    /** The application's callbacks after the commit get its own timeout back. */
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public void beforeCommit(boolean isReadOnly) {
        willCommit = true;
    }

    @Override
    public synchronized void beforeCompletion() {
        if (willCommit && isReplicated) return;
        isCommitting = willCommit;
        setTimeout(DEADLINE, usualMillis);
    }

    @Override
    public void afterCommit() {
        if (!hasCommitted()) throw discard("COMMIT has not committed: the DataSource must not wrap it in a transaction");
        if (isReplicated) commits.onSuccess();
        commits.release(this); // the application's callbacks may call the inbox
        afterCompletion(STATUS_COMMITTED);
    }

    /** If COMMIT or a call just before it loses the connection, Spring tries a rollback, and throws only that one's error. */
    @Override
    public synchronized void afterCompletion(int status) {
        if (!isOurs) return;
        if (willCommit && status != STATUS_COMMITTED && driver.getQueryExecutor().isClosed()) {
            var silence = Time.now() >= timesOutAt ? new SocketTimeoutException() : null;
            lostCommit = new SQLException("the connection was lost while committing", "08006", silence);
        } else if (isCommitting && status != STATUS_COMMITTED) {
            rollBackFailedCommit();
        }
        setTimeout(null, usualMillis); // not every pool does that
        isOurs = false;
    }

    /** Pgpool-II refuses the next BEGIN until it has seen a ROLLBACK. The driver's rollback() would send none by now. */
    private void rollBackFailedCommit() {
        try {
            if (connection.isClosed()) return; // JPA may have released it, and its next user may have begun a transaction
            setTimeout(DEADLINE, usualMillis);
            driver.execSQLUpdate("ROLLBACK");
        } catch (SQLException error) {
            log.debug("cannot roll back after a failed COMMIT", error);
            close();
        }
    }
}
