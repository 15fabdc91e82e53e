package sequentialinbox;

import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Calls inbox_done() as the last statement before the COMMIT of a handler's transaction, and finds out whether the
 * COMMIT succeeds.
 *
 * <p>No code of the application may run between the two. If such code swallowed an SQL error, COMMIT would roll back,
 * and the driver would report success. Before a commit, Spring runs the beforeCommit callbacks, then the
 * beforeCompletion callbacks, and then the transaction manager's listeners, so the call is made by a listener that is
 * kept last. Hibernate runs still more code after that, so with Hibernate, {@link HibernateCommit} makes the call.
 */
final class Commit implements TransactionSynchronization {
    static final String ROLLBACK_ONLY = "the handler returned, but its transaction is rollback-only";
    static final boolean HAS_HIBERNATE = isPresent("org.hibernate.Session")
        && isPresent("org.springframework.orm.jpa.EntityManagerHolder");

    private static final TransactionExecutionListener LAST_LISTENER = new TransactionExecutionListener() {
        @Override
        @SuppressWarnings("ReferenceEquality") // only this very transaction is committing
        public void beforeCommit(TransactionExecution committing) {
            if (!TransactionSynchronizationManager.isSynchronizationActive()) return;
            for (var callback : TransactionSynchronizationManager.getSynchronizations()) {
                if (callback instanceof Commit commit && commit.transaction == committing) commit.afterAllCallbacks();
                if (callback instanceof Session session) session.checkCanCommit();
            }
        }
    };

    private final AbstractPlatformTransactionManager manager;
    private final TransactionStatus transaction;
    private final Session session;
    private final Runnable beforeFlush;
    private final Runnable done;
    private final long callbacksBefore = countCallbacks();
    private HibernateCommit hibernate;
    private boolean isFinishing;
    private boolean isDone;
    private boolean isCommitted;

    private Commit(
            AbstractPlatformTransactionManager manager, TransactionStatus transaction, Session session,
            Runnable beforeFlush, Runnable done) {
        this.manager = manager;
        this.transaction = transaction;
        this.session = session;
        this.beforeFlush = beforeFlush;
        this.done = done;
    }

    /**
     * Registers a new instance with the current transaction. Call it before the handler runs.
     *
     * @param beforeFlush runs after all of Spring's callbacks, before the ORM's last flush
     * @param done calls inbox_done()
     */
    static Commit register(
            AbstractPlatformTransactionManager manager, TransactionStatus transaction, Session session,
            Runnable beforeFlush, Runnable done) {
        var commit = new Commit(manager, transaction, session, beforeFlush, done);
        TransactionSynchronizationManager.registerSynchronization(commit);
        if (HAS_HIBERNATE) commit.hibernate = HibernateCommit.register(manager, commit::finish, commit::committed);
        return commit;
    }

    /**
     * Whether a handler has left work for the commit, such as a callback, so that it cannot share its transaction with
     * the next handler. With a JPA provider other than Hibernate that is unknown, and the answer is always yes.
     */
    boolean hasWork() {
        if (countCallbacks() > callbacksBefore) return true;
        return hibernate == null ? !(manager instanceof DataSourceTransactionManager) : hibernate.hasWork();
    }

    /** Counts the transaction's synchronizations, except for those that the starter itself has registered. */
    private static long countCallbacks() {
        return TransactionSynchronizationManager.getSynchronizations().stream()
            .filter(it -> !it.getClass().getPackageName().equals(Commit.class.getPackageName())).count();
    }

    void clearEntities() {
        if (hibernate != null) hibernate.clearEntities();
    }

    @Override
    public void beforeCompletion() {
        listenLast(manager);
    }

    /**
     * Makes our listener the transaction manager's last one. That is checked for each transaction, because the
     * application can add listeners at any time. The list is replaced and not changed, because other threads iterate
     * over it.
     */
    static void listenLast(AbstractPlatformTransactionManager manager) {
        TransactionExecutionListener last = null;
        for (var listener : manager.getTransactionExecutionListeners()) last = listener;
        if (last == LAST_LISTENER) return;
        var listeners = new CopyOnWriteArrayList<>(manager.getTransactionExecutionListeners());
        listeners.remove(LAST_LISTENER);
        listeners.add(LAST_LISTENER);
        manager.setTransactionExecutionListeners(listeners);
    }

    private static boolean isPresent(String className) {
        return ClassUtils.isPresent(className, Commit.class.getClassLoader());
    }

    private void afterAllCallbacks() {
        beforeFlush.run();
        if (hibernate != null) {
            hibernate.observe();
        } else {
            transaction.flush();
            finish();
        }
    }

    /** Calls inbox_done(). Nothing but COMMIT may follow. */
    private void finish() {
        // Spring checks for rollback-only before the callbacks run, so it would commit although a callback has set the
        // mark.
        if (transaction.isRollbackOnly()) throw new IllegalStateException(ROLLBACK_ONLY);
        isFinishing = true;
        done.run();
        isDone = true;
    }

    /**
     * Whether the handlers and all callbacks before the commit have run, so that only inbox_done() and COMMIT are left.
     */
    boolean isFinishing() {
        return isFinishing;
    }

    /** Whether inbox_done() has succeeded, so that a later error is that of COMMIT. */
    boolean isDone() {
        return isDone;
    }

    private void committed() {
        isCommitted = session.hasCommitted();
    }

    @Override
    public void afterCompletion(int status) {
        if (status == STATUS_COMMITTED) committed();
        if (hibernate != null) hibernate.close();
    }

    /**
     * Whether the transaction has committed. Spring's word is not enough, because Hibernate can roll back and still
     * report a commit. In that case inbox_done() has not been called.
     */
    boolean hasSucceeded() {
        return isDone && isCommitted;
    }
}
