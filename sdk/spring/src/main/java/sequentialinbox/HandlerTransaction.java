package sequentialinbox;

import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.TimeoutException;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The transaction of one delivery or of a batch: the take, the handlers and the commit. */
final class HandlerTransaction implements TransactionSynchronization {
    /**
     * @param taken for each delivery, whether the take gave it out; empty if the take has failed
     * @param error null if there was none. One that comes after the commit does not undo it
     * @param culprit the index of the delivery whose handler has failed, or NOBODY
     * @param isOutage the error says nothing about the message, although its handler has run
     */
    record Result(List<Boolean> taken, boolean isCommitted, Throwable error, int culprit, boolean isOutage) {
        boolean hasFailed() {
            return error != null && !isCommitted;
        }
    }

    /** A worker, which looks after the transactions that it runs. */
    interface Owner {
        void onStart(HandlerTransaction attempt);

        /** The current transaction has lost its connection after the take. */
        void onLostConnection();

        /** Whether the deadline for shutdown has passed. */
        boolean isCancelled();
    }

    /** Fails a batch, because a handler may not have run as it would by itself (W41). Its text can be logged. */
    @SuppressWarnings("serial")
    static final class Unfit extends RuntimeException {
        Unfit(String deed) {
            super("a handler " + deed + ", so it is repeated outside of its batch");
        }
    }

    /** A handler that runs. */
    private record Step(int index, long startedAt, LentConnection connection, RunningHandlers.Key key) {}

    static final int NOBODY = -1;
    /** A handler that takes this long may have met the batch's lock_timeout, and swallowed the error. */
    private static final long SLOW_MILLIS = 18;

    private final Calls calls;
    private final Inbox.Handler handler;
    private final RunningHandlers running;
    private final TransactionRunner transactions;
    private final List<Delivery> deliveries;
    private final List<Span> spans;
    private final boolean mayWait;
    private volatile Calls.Taken taken = new Calls.Taken(List.of(), null, null);
    /** Whether the handlers run in one of the starter's threads, and not in that of the application's call. */
    private boolean isInOurThread;
    private Commit commit;
    private Throwable error;
    private int culprit = NOBODY;
    private Unfit suspension;
    // These fields change only under this object's lock, because the watching thread acts on them.
    private volatile Step step;
    private volatile boolean isAbandoned;
    private Session session;
    private Thread thread;
    private Result result;

    HandlerTransaction(
            Calls calls, Inbox.Handler handler, RunningHandlers running, List<Delivery> deliveries, List<Span> spans,
            boolean mayWait) {
        this.calls = calls;
        this.handler = handler;
        this.running = running;
        this.transactions = calls.database().transactions();
        this.deliveries = List.copyOf(deliveries);
        this.spans = spans;
        this.mayWait = mayWait;
    }

    /** Returns this thread's current transaction, if that has taken a message. */
    static Optional<HandlerTransaction> current() {
        if (!TransactionSynchronizationManager.isSynchronizationActive()) return Optional.empty();
        return TransactionSynchronizationManager.getSynchronizations().stream()
            .filter(HandlerTransaction.class::isInstance).map(HandlerTransaction.class::cast).findAny();
    }

    String consumer() {
        return calls.consumer();
    }

    int isolation() throws SQLException {
        return session.isolation();
    }

    /** The owner is null outside of work. Throws CancellationException if the owner cancels it. */
    Result run(Owner owner) {
        if (owner != null) owner.onStart(this);
        var canBeCancelled = owner != null && calls.options().shutdownTimeout() != null;
        var isWatched = calls.policy().timeout() != null || canBeCancelled;
        isInOurThread = isWatched || owner != null;
        if (!isWatched) return transact();
        Threads.POOL.execute(() -> report(transact()));
        return watch(calls.policy().timeout(), owner);
    }

    /** For how long the current handler has been running. It is 0 if there is none, or nobody waits for it any more. */
    long handlerMillis() {
        var current = step;
        return current == null || isAbandoned ? 0 : Time.since(current.startedAt);
    }

    private Result transact() {
        var leaveSpan = (isBatch() ? Span.NONE : spans.get(0)).enter();
        try {
            calls.database().replicatedTransaction(it -> {
                begin(it);
                taken = isBatch() ? calls.takeBatch(deliveries) : calls.take(it, deliveries.get(0), mayWait);
                if (taken.flags().contains(true)) {
                    handleAll(TransactionAspectSupport.currentTransactionStatus());
                } else {
                    it.expectCommit(calls.policy().lease());
                }
                return null;
            });
        } catch (RuntimeException | Error later) {
            // A failed rollback must not hide its cause, but it can tell why the server has ended the session.
            if (error == null) {
                error = later;
            } else if (!Errors.chain(later).contains(error)) {
                error.addSuppressed(later);
            }
        } finally {
            leaveSpan.run();
        }
        var isCommitted = commit != null && commit.hasSucceeded();
        if (commit != null && !isCommitted && error == null) error = new IllegalStateException(Commit.ROLLBACK_ONLY);
        return new Result(taken.flags(), isCommitted, error, culprit, isOutage());
    }

    private boolean isOutage() {
        if (Errors.hasSqlstate(error, Errors.DISK_FULL)) return true;
        if (commit == null || !commit.isFinishing()) return false;
        // COMMIT runs the handler's deferred triggers, so the message may be the cause of a refusal there.
        return Errors.isSilence(error) || (!commit.isDone() && Errors.isRefused(error));
    }

    private boolean isBatch() {
        return deliveries.size() > 1;
    }

    private synchronized void begin(Session begun) {
        if (isAbandoned) throw new CancellationException();
        session = begun;
        thread = Thread.currentThread();
    }

    /** Keeps the error. Spring would log a thrown one with its text, which can quote the payload. */
    private void handleAll(TransactionStatus transaction) {
        try {
            session.limit(null);
            var level = calls.options().isolation();
            // For a transaction manager that validates the methods that join.
            if (level != Isolation.DEFAULT) TransactionSynchronizationManager.setCurrentTransactionIsolationLevel(level.value());
            commit = Commit.register(transactions.manager(), transaction, session, this::limitLastFlush, this::done);
            TransactionSynchronizationManager.registerSynchronization(this);
            for (int i = 0; i < deliveries.size(); i++) {
                culprit = i;
                if (!taken.flags().get(i)) continue;
                var leaveSpan = (isBatch() ? spans.get(i) : Span.NONE).enter();
                try {
                    handle(i, transaction);
                } finally {
                    leaveSpan.run();
                }
            }
            culprit = NOBODY;
        } catch (Throwable thrown) {
            error = thrown;
            transaction.setRollbackOnly();
        }
    }

    /** The last flush has the handler's statements, but its step has ended, so nobody watches its timeout. */
    private void limitLastFlush() {
        var timeout = calls.policy().timeout();
        session.limit(timeout == null ? null : timeout.plus(Session.DEADLINE));
    }

    /** Keeps the error, because Spring throws another one if the rollback fails too. */
    private void done() {
        try {
            calls.done(session, taken);
        } catch (RuntimeException thrown) {
            error = thrown;
            session.closeIfOutdated(thrown);
            throw thrown;
        }
    }

    /** A single message's step lasts until the commit. In a batch, the next handler must find it completed (W34). */
    private void handle(int index, TransactionStatus transaction) throws Exception {
        var startedAt = enter(index).startedAt;
        try {
            handler.handle(deliveries.get(index).copyOfMessage());
        } finally {
            session.closeIfInCopy();
            clearInterrupt();
        }
        if (transaction.isRollbackOnly()) throw new IllegalStateException(Commit.ROLLBACK_ONLY);
        transaction.flush();
        if (!isBatch()) return;
        leave();
        if (suspension != null) throw suspension;
        // After a ROLLBACK, the next handlers would write in a transaction that has no commit guard.
        if (!session.isInTransaction()) throw new Unfit("has swallowed an SQL error, or ended its transaction");
        if (commit.hasWork()) throw new Unfit("leaves work for the commit, such as a callback or an optimistic lock");
        if (Time.since(startedAt) >= SLOW_MILLIS) throw new Unfit("takes " + SLOW_MILLIS + " ms or more");
        commit.clearEntities();
    }

    /**
     * A handler that catches an InterruptedException usually sets its thread's interrupt flag again. In a worker or a
     * listener, the flag would fail the next handlers, and every call to the broker. Neither needs it to stop. In any other
     * thread it stays, because the application may be cancelling its call.
     */
    private void clearInterrupt() {
        if (Thread.currentThread().isInterrupted() && (isInOurThread || Listeners.isListener())) Thread.interrupted();
    }

    /** Another transaction would not see the batch's writes, and would commit its own again when the handler is repeated. */
    @Override
    public void suspend() {
        if (!isBatch() || step == null) return;
        suspension = new Unfit("suspends the transaction");
        throw suspension;
    }

    private synchronized Step enter(int index) {
        if (isAbandoned) throw new CancellationException();
        var key = running.add(taken.place(), calls, deliveries.get(index).message());
        step = new Step(index, Time.now(), LentConnection.lend(transactions.dataSource(), session), key);
        return step;
    }

    private void leave() {
        running.remove(step.key);
        // Revoking waits for a statement that another thread has started, so a timeout must still be able to cancel it.
        step.connection.revoke();
        synchronized (this) {
            step = null;
        }
    }

    /**
     * Spring calls this after the BEFORE_COMMIT listeners, and also before a rollback. The transaction still has its
     * locks, so the next attempt cannot find this one running.
     */
    @Override
    public void beforeCompletion() {
        if (step != null) leave();
    }

    private synchronized void report(Result last) {
        result = last;
        notifyAll();
    }

    /** Waits for the other thread, and abandons it at a handler's timeout (W22) or at the shutdown's (W32). */
    private synchronized Result watch(Duration timeout, Owner owner) {
        var isInterrupted = false;
        try {
            while (result == null) {
                var left = timeout == null ? Long.MAX_VALUE : timeout.toMillis() - handlerMillis();
                if (step != null && left <= 0) return timeOut(timeout);
                if (owner != null && owner.isCancelled()) {
                    abandon();
                    throw new CancellationException();
                }
                try {
                    wait(Math.max(1, Math.min(left, 100)));
                } catch (InterruptedException interrupted) {
                    isInterrupted = true;
                }
            }
            return result;
        } finally {
            if (isInterrupted) Thread.currentThread().interrupt();
        }
    }

    private Result timeOut(Duration timeout) {
        var expiry = new TimeoutException("the handler has exceeded its timeout of " + timeout.toMillis() + " ms");
        expiry.setStackTrace(thread.getStackTrace());
        abandon();
        return new Result(taken.flags(), false, expiry, step.index, false);
    }

    private void abandon() {
        isAbandoned = true;
        if (step != null) step.connection.refuseCalls();
        if (session == null) return;
        session.abort();
        thread.interrupt();
    }
}
