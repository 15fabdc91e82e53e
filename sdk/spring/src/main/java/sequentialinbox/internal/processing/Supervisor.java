package sequentialinbox.internal.processing;

import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Session;
import sequentialinbox.internal.inbox.Threads;
import sequentialinbox.internal.inbox.Time;

/**
 * Knows which handler of a transaction is running, and ends it at its timeout, at the default limit, or at the shutdown.
 * With a timeout, the caller's thread watches the handler's thread, and may abandon it. The fields that both use therefore
 * change only under this object's lock.
 */
public final class Supervisor {
    /** The call of the handler that is running, for the delivery with this index. */
    private record Step(int index, long startedAt, Calls.Taken taken, LentConnection connection, RunningHandlers.Key key) {}

    private final Calls calls;
    private final RunningHandlers running;
    /** Whether the handlers run in one of the starter's threads, and not in that of the application's call. */
    private boolean isInOurThread;
    private volatile Step step;
    private volatile boolean isAbandoned;
    /** The failure of a handler without a timeout that has exceeded the default limit, or null. */
    private volatile Result expired;
    private Session session;
    private Thread thread;
    private Result result;

    Supervisor(Calls calls, RunningHandlers running) {
        this.calls = calls;
        this.running = running;
    }

    /**
     * Runs the transaction. If a timeout or the shutdown may have to end it, it runs in another thread, which this one
     * watches. The owner is null unless a worker calls this. Throws CancellationException if the owner cancels it.
     */
    Result run(Owner owner, Supplier<Result> transaction) {
        if (owner != null) owner.onStart(this);
        var canBeCancelled = owner != null && calls.options().shutdownTimeout() != null;
        var isWatched = calls.policy().timeout() != null || canBeCancelled;
        isInOurThread = isWatched || owner != null;
        if (!isWatched) return unlessExpired(transaction.get());
        Threads.startHandler(() -> report(unlessExpired(transaction.get())));
        return watch(calls.policy().timeout(), owner);
    }

    private Result unlessExpired(Result ofTransaction) {
        if (expired == null) return ofTransaction;
        Thread.interrupted(); // the interrupt was meant for the handler, and not for its caller
        return expired;
    }

    /**
     * For how long the current handler has been running. It is 0 if none is running, or if the handler has been
     * abandoned.
     */
    public long handlerMillis() {
        var current = step;
        return current == null || isAbandoned ? 0 : Time.since(current.startedAt);
    }

    boolean isInHandler() {
        return step != null;
    }

    /** The transaction has got its connection, in this thread. */
    synchronized void begin(Session begun) {
        if (isAbandoned) throw new CancellationException();
        session = begun;
        thread = Thread.currentThread();
    }

    /** Lends the connection to the handler of a message, and returns the time of its start. */
    synchronized long enter(int index, Message message, Calls.Taken taken) {
        if (isAbandoned || expired != null) throw new CancellationException();
        var key = running.add(taken.place(), calls, message, () -> expire(index));
        var dataSource = calls.database().transactions().dataSource();
        step = new Step(index, Time.now(), taken, LentConnection.lend(dataSource, session), key);
        return step.startedAt;
    }

    void checkNotExpired() {
        if (expired != null) throw new CancellationException();
    }

    /**
     * A handler that catches an InterruptedException usually sets its thread's interrupt flag again. In a worker or a
     * listener, the flag would fail the next handlers, and every call to the broker. Neither needs it to stop. In any other
     * thread it stays, because the application may be cancelling its call.
     */
    void clearInterrupt() {
        if (Thread.currentThread().isInterrupted() && (isInOurThread || ListenerThreads.isListener())) Thread.interrupted();
    }

    /** Ends the running step, if there is one. */
    void leave() {
        if (step == null) return;
        running.remove(step.key);
        // revoke() waits for any statement that a thread of the handler has started. The step is cleared only
        // afterwards, so that the timeout can still cancel such a statement.
        step.connection.revoke();
        synchronized (this) {
            step = null;
        }
    }

    private synchronized void report(Result last) {
        result = last;
        notifyAll();
    }

    /**
     * Waits for the thread that runs the transaction. Abandons that thread when a handler exceeds its timeout (W22), or
     * when the shutdownTimeout has passed (W32).
     */
    private synchronized Result watch(Duration timeout, Owner owner) {
        var isInterrupted = false;
        try {
            while (result == null) {
                var left = timeout == null ? Long.MAX_VALUE : timeout.toMillis() - handlerMillis();
                if (step != null && left <= 0) return timeOut(timeout);
                if (expired != null) return expired;
                if (owner != null && owner.isCancelled()) {
                    abandon();
                    throw new CancellationException();
                }
                try {
                    wait(Math.clamp(left, 1, 100));
                } catch (InterruptedException _) {
                    isInterrupted = true;
                }
            }
            return result;
        } finally {
            if (isInterrupted) Thread.currentThread().interrupt();
        }
    }

    private Result timeOut(Duration timeout) {
        var failure = failureOfStep("the handler has exceeded its timeout of " + timeout.toMillis() + " ms");
        abandon();
        return failure;
    }

    /**
     * Ends a handler that has no timeout, and has exceeded the default limit. It usually runs in its caller's thread, so it
     * cannot be abandoned: its failure is reported once the closed connection or the interrupt has made it return.
     */
    private synchronized void expire(int index) {
        if (step == null || step.index != index || isAbandoned) return;
        expired = failureOfStep("the handler has exceeded the default limit of " + calls.handlerLimit().toSeconds()
            + " seconds: if it needs longer, set the policy's timeout");
        interrupt();
    }

    private Result failureOfStep(String reason) {
        var expiry = new TimeoutException(reason);
        expiry.setStackTrace(thread.getStackTrace());
        return new Result(step.taken.flags(), false, expiry, step.index, false);
    }

    private void abandon() {
        isAbandoned = true;
        interrupt();
    }

    /** Ends the transaction and its statement, and interrupts the handler. */
    private void interrupt() {
        if (step != null) step.connection.refuseCalls();
        if (session == null) return;
        session.abort();
        thread.interrupt();
    }
}
