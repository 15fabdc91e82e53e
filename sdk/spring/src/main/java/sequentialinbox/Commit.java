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
 * Calls inbox_done() as the last thing before COMMIT, and finds out whether that succeeds.
 *
 * <p>If any code swallowed an SQL error between the two, COMMIT would roll back and the driver would report success.
 * Spring runs the beforeCommit callbacks, then the beforeCompletion callbacks, and then the transaction manager's
 * listeners, of which ours is the last. Only {@link HibernateCommit} comes even later.
 */
final class Commit implements TransactionSynchronization {
    static final String ROLLBACK_ONLY = "the handler returned, but its transaction is rollback-only";

    private static final boolean HAS_HIBERNATE = isPresent("org.hibernate.Session")
        && isPresent("org.springframework.orm.jpa.EntityManagerHolder");

    private static final TransactionExecutionListener LAST_LISTENER = new TransactionExecutionListener() {
        @Override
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

    /** Call it before the handler runs. */
    static Commit register(
            AbstractPlatformTransactionManager manager, TransactionStatus transaction, Session session,
            Runnable beforeFlush, Runnable done) {
        var commit = new Commit(manager, transaction, session, beforeFlush, done);
        TransactionSynchronizationManager.registerSynchronization(commit);
        if (HAS_HIBERNATE) commit.hibernate = HibernateCommit.register(manager, commit::finish, commit::committed);
        return commit;
    }

    /** Whether a handler has left something for the commit. Of other JPA providers than Hibernate, that is unknown. */
    boolean hasWork() {
        if (countCallbacks() > callbacksBefore) return true;
        return hibernate == null ? !(manager instanceof DataSourceTransactionManager) : hibernate.hasWork();
    }

    /** The starter's own do not count. */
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

    /** The application can add listeners at any time. The list is replaced, because other threads iterate over it. */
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

    /** Nothing but COMMIT may follow. */
    private void finish() {
        // Spring looks at this mark before the callbacks run, so it would commit in spite of theirs.
        if (transaction.isRollbackOnly()) throw new IllegalStateException(ROLLBACK_ONLY);
        isFinishing = true;
        done.run();
        isDone = true;
    }

    /** Whether the application's code has all run. */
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

    /** Hibernate can roll back and report a commit, but then it has not let us finish. */
    boolean hasSucceeded() {
        return isDone && isCommitted;
    }
}
