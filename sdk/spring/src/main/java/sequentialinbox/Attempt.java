package sequentialinbox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeoutException;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The transaction of one delivery: the take, the handler and the commit. */
final class Attempt implements TransactionSynchronization {
    /** The error is null if there was none. One that comes after the commit does not undo it. */
    record Result(boolean isTaken, boolean isCommitted, Throwable error) {}

    private static final Executor THREADS = daemonThreads();

    private final Processor processor;
    private final Delivery delivery;
    private final CompletableFuture<Thread> started = new CompletableFuture<>();
    private boolean isTaken;
    private Commit commit;
    private Throwable error;
    /** Not null while the handler or its callbacks run. Guarded by this object, because a timeout reads it. */
    private LentConnection connection;

    Attempt(Processor processor, Delivery delivery) {
        this.processor = processor;
        this.delivery = delivery;
    }

    /** An abandoned handler must not keep the JVM alive. */
    private static Executor daemonThreads() {
        var threads = new CustomizableThreadFactory("inbox-handler-");
        threads.setDaemon(true);
        return Executors.newCachedThreadPool(threads);
    }

    Result run() {
        try {
            transactions().run(() -> {
                isTaken = processor.calls().take(delivery);
                if (isTaken) handle(TransactionAspectSupport.currentTransactionStatus());
                return null;
            });
        } catch (RuntimeException | Error later) {
            if (error == null) error = later; // a failed rollback must not hide its cause
        }
        var isCommitted = commit != null && commit.hasSucceeded();
        if (isTaken && !isCommitted && error == null) error = new IllegalStateException(Commit.ROLLBACK_ONLY);
        return new Result(isTaken, isCommitted, error);
    }

    /** Runs it in another thread, which is abandoned at the timeout. The time counts from the handler's start. */
    Result runWithin(Duration timeout) {
        var result = CompletableFuture.supplyAsync(this::run, THREADS);
        CompletableFuture.anyOf(started, result).join();
        var inTime = result.copy().completeOnTimeout(null, timeout.toMillis(), MILLISECONDS).join();
        if (inTime != null) return inTime;
        var expiry = abandon(timeout);
        return expiry == null ? result.join() : new Result(true, false, expiry);
    }

    /** Returns the error to record, or null if the transaction has already begun to end. */
    private synchronized Throwable abandon(Duration timeout) {
        if (connection == null) return null;
        var thread = started.join();
        var expiry = new TimeoutException("the handler has exceeded its timeout of " + timeout.toMillis() + " ms");
        expiry.setStackTrace(thread.getStackTrace());
        connection.abort();
        thread.interrupt();
        return expiry;
    }

    /** Keeps the error. Spring would log a thrown one with its text, which can quote the payload. */
    private void handle(TransactionStatus transaction) {
        try {
            begin(transaction);
            processor.handler().handle(delivery.message());
            if (transaction.isRollbackOnly()) throw new IllegalStateException(Commit.ROLLBACK_ONLY);
            transaction.flush();
        } catch (Throwable thrown) {
            error = thrown;
            transaction.setRollbackOnly();
        }
    }

    private synchronized void begin(TransactionStatus transaction) {
        commit = Commit.register(transactions().manager(), transaction, processor.calls()::done);
        processor.running().add(processor.calls(), delivery.message());
        TransactionSynchronizationManager.registerSynchronization(this);
        connection = LentConnection.lend(transactions().dataSource());
        started.complete(Thread.currentThread());
    }

    /**
     * Spring calls this after the BEFORE_COMMIT listeners, and also before a rollback. The transaction still has its
     * locks, so the next attempt cannot find this one running.
     */
    @Override
    public void beforeCompletion() {
        processor.running().remove(processor.calls(), delivery.message());
        // This waits for a statement that another thread has started, so a timeout must still be able to cancel it.
        if (connection != null) connection.revoke();
        synchronized (this) {
            connection = null;
        }
    }

    private TransactionRunner transactions() {
        return processor.calls().database().transactions();
    }
}
