package sequentialinbox.internal.processing;

import java.util.List;
import java.util.Optional;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import sequentialinbox.Inbox.Handler;
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.Session;
import sequentialinbox.internal.inbox.TransactionManagers;
import sequentialinbox.internal.inbox.TransactionRunner;

/**
 * The transaction of one delivery or of a batch. It calls inbox_take, runs the handler for each message that the inbox
 * gives out, and commits. It only reports a failure: recording that is left to the caller.
 */
public final class HandlerTransaction implements TransactionSynchronization {
    private final Calls calls;
    private final Handler handler;
    private final TransactionRunner transactions;
    private final List<Delivery> deliveries;
    private final List<Span> spans;
    private final boolean mayWait;
    private final Supervisor supervisor;
    private final IsolationLevel isolation;
    private final BatchRules batchRules = new BatchRules();
    private Calls.Taken taken = new Calls.Taken(List.of(), null, null);
    private Session session;
    private Commit commit;
    private Throwable error;
    private int culprit = Result.NOBODY;

    HandlerTransaction(
            Calls calls, Handler handler, RunningHandlers running, List<Delivery> deliveries, List<Span> spans,
            boolean mayWait) {
        this.calls = calls;
        this.handler = handler;
        this.transactions = calls.database().transactions();
        this.deliveries = List.copyOf(deliveries);
        this.spans = spans;
        this.mayWait = mayWait;
        supervisor = new Supervisor(calls, running);
        isolation = new IsolationLevel(calls.options().isolation());
    }

    /** Returns the handler's transaction that this thread is in, if any. */
    public static Optional<HandlerTransaction> current() {
        if (!TransactionSynchronizationManager.isSynchronizationActive()) return Optional.empty();
        return TransactionSynchronizationManager.getSynchronizations().stream()
            .filter(HandlerTransaction.class::isInstance).map(HandlerTransaction.class::cast).findAny();
    }

    /** Any manager of the same data source joins this transaction, such as JDBC's beside that of JPA. */
    boolean isJoinedBy(TransactionManager manager) {
        return TransactionManagers.manages(manager, transactions.dataSource());
    }

    /**
     * Throws if a part of the handler needs a stricter isolation level than the transaction has. The transaction then
     * fails with that exception, even if the handler catches it.
     */
    void require(String asker, TransactionDefinition asked) {
        if (supervisor.isInHandler()) isolation.require(asker, asked, session);
    }

    /** The owner is null unless a worker calls this. Throws CancellationException if the owner cancels it. */
    Result run(Owner owner) {
        return supervisor.run(owner, this::transact);
    }

    private Result transact() {
        var leaveSpan = (isBatch() ? Span.NONE : spans.getFirst()).enter();
        try {
            calls.database().replicatedTransaction(it -> {
                supervisor.begin(it);
                session = it;
                taken = isBatch() ? calls.takeBatch(deliveries) : calls.take(it, deliveries.getFirst(), mayWait);
                if (taken.flags().contains(true)) {
                    handleAll(TransactionAspectSupport.currentTransactionStatus());
                } else {
                    it.expectCommit(calls.policy().lease());
                }
                return null;
            });
        } catch (RuntimeException | Error later) {
            // If the rollback fails too, the first error stays the main one. The rollback's error is attached to it,
            // because it can tell why the server has ended the session.
            if (error == null) {
                error = later;
            } else if (!Errors.chain(later).contains(error)) {
                error.addSuppressed(later);
            }
        } finally {
            leaveSpan.run();
        }
        if (isolation.refusal() != null) return new Result(taken.flags(), false, isolation.refusal(), culprit, false);
        var isCommitted = commit != null && commit.hasSucceeded();
        if (commit != null && !isCommitted && error == null) error = new IllegalStateException(Commit.ROLLBACK_ONLY);
        return new Result(taken.flags(), isCommitted, error, culprit, isOutage());
    }

    private boolean isOutage() {
        if (Errors.hasSqlstate(error, Errors.DISK_FULL)) return true;
        if (commit == null || !commit.isFinishing()) return false;
        // A refusal of inbox_done(), such as "read-only", is an outage. A refusal of COMMIT is not, because COMMIT runs
        // the handler's deferred triggers, so the message may be its cause.
        return Errors.isSilence(error) || (!commit.isDone() && Errors.isRefused(error));
    }

    private boolean isBatch() {
        return deliveries.size() > 1;
    }

    /**
     * Runs the handlers of the messages that the inbox has given out. It keeps an error in a field instead of throwing
     * it, because Spring would log a thrown one with its text, which can quote the payload.
     */
    private void handleAll(TransactionStatus transaction) {
        try {
            BatchRules.checkMayRun(deliveries, taken);
            session.limit(null);
            isolation.tellSpring();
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
            culprit = Result.NOBODY;
        } catch (Throwable thrown) {
            error = thrown;
            transaction.setRollbackOnly();
        }
    }

    /**
     * The ORM's last flush sends statements of the handler, but the handler has ended by then, so nobody watches its
     * timeout any more. The statements get a deadline on the connection instead.
     */
    private void limitLastFlush() {
        session.limit(calls.handlerLimit().plus(Session.DEADLINE));
    }

    /**
     * Calls inbox_done(). Its error is also kept in a field, because Spring throws another one if the rollback fails
     * too.
     */
    private void done() {
        isolation.check();
        try {
            calls.done(session, taken);
        } catch (RuntimeException thrown) {
            error = thrown;
            session.closeIfOutdated(thrown);
            throw thrown;
        }
    }

    /**
     * Runs one handler. A single message counts as running until the commit, because its BEFORE_COMMIT listeners are
     * part of it. In a batch, each message is completed here, so that the next handler finds what it would find in a
     * transaction of its own (W34).
     */
    private void handle(int index, TransactionStatus transaction) throws Exception {
        var startedAt = supervisor.enter(index, deliveries.get(index).message(), taken);
        try {
            handler.handle(deliveries.get(index).copyOfMessage());
        } finally {
            session.closeIfInCopy();
            supervisor.clearInterrupt();
        }
        supervisor.checkNotExpired();
        if (transaction.isRollbackOnly()) throw new IllegalStateException(Commit.ROLLBACK_ONLY);
        transaction.flush();
        if (!isBatch()) return;
        supervisor.leave();
        isolation.check();
        batchRules.checkAfterHandler(session, commit, startedAt);
        commit.clearEntities();
    }

    /** Spring calls this when a handler begins another transaction, as with REQUIRES_NEW. */
    @Override
    public void suspend() {
        if (isBatch() && supervisor.isInHandler()) batchRules.refuseSuspension();
    }

    /**
     * Ends the running step. Spring calls this after the BEFORE_COMMIT listeners, and also before a rollback. The
     * transaction still holds the message's locks, so the next attempt cannot begin while this one counts as running.
     */
    @Override
    public void beforeCompletion() {
        supervisor.leave();
    }
}
