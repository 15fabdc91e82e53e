package sequentialinbox.internal.inbox;

import static sequentialinbox.internal.inbox.Log.log;

import java.net.SocketTimeoutException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import javax.sql.DataSource;
import org.springframework.dao.DataAccessResourceFailureException;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The connection of one of the starter's transactions, and the deadline of its statements, which detects a dead
 * connection (W28). The deadline is the socket's read timeout, which costs neither a thread nor a round trip. When it
 * passes, the driver closes the connection.
 *
 * <p>A COMMIT is never cancelled, because it would stop waiting for the synchronous standby and report success (W40).
 */
public final class Session implements LastListener.Callback {
    public static final Duration DEADLINE = Duration.ofSeconds(10);

    private final DataSource dataSource;
    private final CommitTrials commits;
    private Connection connection;
    private PgjdbcInternals driver;
    /** The network timeout that the application has set on the connection. As in JDBC, 0 means none. */
    private int usualMillis;
    private boolean willCommit;
    /** Whether {@link #expectCommit} has been called. */
    private boolean isReplicated;
    /** The longer deadline of the last statement, if that had a reason to wait. Otherwise it is null. */
    private Patience.Wait wait;
    private long timesOutAt;
    private SQLException lostCommit;
    /** The answer of {@link #hasCommitted()}, or null until a commit has returned. */
    private Boolean hasCommitted;
    // The following two fields change only under this object's lock. abort() reads them from another thread, and must
    // neither close a connection that the pool has lent to its next user, nor cancel a COMMIT.
    private boolean isOurs;
    private boolean isCommitting;

    Session(DataSource dataSource, CommitTrials commits) {
        this.dataSource = dataSource;
        this.commits = commits;
    }

    /** Takes over the current transaction's connection. Call it before the transaction's first statement. */
    synchronized void begin() {
        connection = DataSourceUtils.getConnection(dataSource);
        try {
            usualMillis = connection.getNetworkTimeout();
            driver = new PgjdbcInternals(connection);
        } catch (SQLException error) {
            throw new CannotGetJdbcConnectionException("the inbox needs a connection of the PostgreSQL driver", error);
        }
        isOurs = true;
        TransactionSynchronizationManager.registerSynchronization(this);
        limit(DEADLINE);
        // A connection with an open transaction is accepted, because a DataSource may begin each transaction itself,
        // for example to set a tenant.
        if (!isInTransaction() && !hasEnded()) throw discard("the pool has handed out a connection in a failed transaction");
    }

    /** Sets the deadline of each following statement. With null, only the application's own timeout applies. */
    public synchronized void limit(Duration deadline) {
        isCommitting = false;
        wait = null;
        setTimeout(deadline, usualMillis);
    }

    /** Gives a longer deadline to the next statement, which can have a good reason to wait, such as a lock. */
    void allow(Patience.Wait allowed) {
        limit(allowed.deadline());
        wait = allowed;
    }

    /**
     * Prepares for a COMMIT that a synchronous standby may have to confirm. The application's socketTimeout does not
     * apply to it, because each COMMIT that is given up leaves a waiting session in the server.
     */
    public void expectCommit(Duration lease) {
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

    /** Whether the transaction is open and healthy, which it is not after an SQL error or a ROLLBACK. */
    public boolean isInTransaction() {
        return driver.isInTransaction();
    }

    /**
     * Whether the transaction has been committed or rolled back. After an SQL error it has not ended yet, and a
     * rollback to a savepoint can still save it.
     */
    public boolean hasEnded() {
        return driver.isIdle();
    }

    /**
     * Throws if a transaction listener of the application has swallowed an SQL error since {@link #expectCommit}.
     * COMMIT would then roll back, and report success. An earlier error needs no check here, because it makes
     * inbox_done() fail, which keeps the connection usable.
     */
    @Override
    public synchronized void afterAllCallbacks(TransactionExecution committing) {
        if (isReplicated && !isInTransaction()) throw discard("the transaction has failed or ended before its COMMIT");
    }

    /**
     * Whether the commit that has just returned has really ended the transaction. A wrapper of the connection can
     * ignore a commit, or only release a savepoint. The first answer is kept, because a query in a callback after the
     * commit can begin another transaction.
     */
    public boolean hasCommitted() {
        try {
            // If JPA has already returned the connection to the pool, it counts as closed, and the driver's state is
            // that of its next user.
            if (hasCommitted == null) hasCommitted = hasEnded() || connection.isClosed();
        } catch (SQLException _) {
            hasCommitted = false;
        }
        return hasCommitted;
    }

    /**
     * Closes the connection. Returns an error that looks like a lost connection, so that the caller goes on with
     * another one.
     */
    private RuntimeException discard(String reason) {
        close();
        Pools.replace(dataSource, connection);
        return new DataAccessResourceFailureException(reason, new SQLException(reason, "08003"));
    }

    /** Returns the transaction's isolation level, which costs a round trip. */
    public int isolation() throws SQLException {
        return connection.getTransactionIsolation();
    }

    /**
     * Call it when the transaction has failed. After a missed deadline, the driver has closed the connection, but the
     * statement would go on waiting for its lock in the server, so this cancels it.
     */
    synchronized void afterFailure(Throwable error) {
        if (lostCommit != null) error.addSuppressed(lostCommit);
        if (driver == null || !Errors.isSilence(error) || !driver.isSocketClosed()) return;
        log.warn("the database has not answered before the deadline, so a connection is closed");
        if (wait != null) wait.onMiss().run();
        if (!isCommitting) Threads.POOL.execute(this::cancel);
    }

    /**
     * Ends the transaction from another thread. It also cancels the running statement, because the server notices a
     * closed socket only between statements.
     */
    public synchronized void abort() {
        if (!isOurs) return;
        if (!isCommitting) cancel();
        close();
        Pools.replace(dataSource, connection);
    }

    private void cancel() {
        try {
            driver.cancel();
        } catch (SQLException error) {
            log.debug("cannot cancel a statement", error);
        }
    }

    /**
     * Closes the connection if the error shows that it leads to a demoted primary, or that its session has loaded an
     * old library of the extension. The pool would take it for healthy, but only a new connection can succeed (W24).
     */
    public void closeIfOutdated(RuntimeException error) {
        if (Errors.hasSqlstate(error, Errors.READ_ONLY) || Errors.hasOutdatedLibrary(error)) close();
    }

    /**
     * Closes the connection if a handler has left a COPY unfinished. The driver would let each later statement, even a
     * rollback, wait for that COPY for ever.
     */
    public void closeIfInCopy() {
        if (hasEnded() || !driver.isInCopy()) return;
        log.warn("a handler has left a COPY unfinished, so its connection is closed");
        close();
    }

    /** Closes the socket. The rollback then fails, which makes the pool drop the connection. */
    private void close() {
        driver.closeSocket();
    }

    /**
     * This synchronization runs first, so that the application's callbacks after the commit have its usual network
     * timeout again.
     */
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
        // If this COMMIT was the one that others wait for, release them now: the application's callbacks may call the
        // inbox.
        commits.release(this);
        afterCompletion(STATUS_COMMITTED);
    }

    /**
     * Restores the connection's network timeout, and notes whether the connection was lost during the commit. Spring
     * would hide that: it tries a rollback, and throws only the rollback's error.
     */
    @Override
    public synchronized void afterCompletion(int status) {
        if (!isOurs) return;
        if (willCommit && status != STATUS_COMMITTED && driver.isSocketClosed()) {
            var silence = Time.now() >= timesOutAt ? new SocketTimeoutException() : null;
            lostCommit = new SQLException("the connection was lost while committing", "08006", silence);
        } else if (isCommitting && status != STATUS_COMMITTED) {
            rollBackFailedCommit();
        }
        // Not every pool restores the network timeout by itself.
        setTimeout(null, usualMillis);
        isOurs = false;
    }

    /** After a failed COMMIT, Pgpool-II refuses the next BEGIN until it has seen a ROLLBACK. */
    private void rollBackFailedCommit() {
        try {
            // JPA may have returned the connection to the pool, and its next user may have begun a transaction.
            if (connection.isClosed()) return;
            setTimeout(DEADLINE, usualMillis);
            driver.sendRollback();
        } catch (SQLException error) {
            log.debug("cannot roll back after a failed COMMIT", error);
            close();
        }
    }
}
