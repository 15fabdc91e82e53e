package sequentialinbox.internal.processing;

import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import sequentialinbox.internal.inbox.LastListener;
import sequentialinbox.internal.inbox.Session;

/**
 * Calls inbox_done() as the last statement before the COMMIT of a handler's transaction, and finds out whether the
 * COMMIT succeeds.
 *
 * <p>No code of the application may run between the two. If such code swallowed an SQL error, COMMIT would roll back,
 * and the driver would report success. The {@link LastListener} therefore makes the call. Hibernate runs still more code
 * after that, so with Hibernate, {@link HibernateCommit} makes it.
 */
public final class Commit implements LastListener.Callback {
    static final String ROLLBACK_ONLY = "the handler returned, but its transaction is rollback-only";
    public static final boolean HAS_HIBERNATE = isPresent("org.hibernate.Session")
        && isPresent("org.springframework.orm.jpa.EntityManagerHolder");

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
            .filter(it -> !it.getClass().getPackageName().startsWith("sequentialinbox.internal.")).count();
    }

    void clearEntities() {
        if (hibernate != null) hibernate.clearEntities();
    }

    @Override
    public void beforeCompletion() {
        LastListener.addTo(manager);
    }

    private static boolean isPresent(String className) {
        return ClassUtils.isPresent(className, Commit.class.getClassLoader());
    }

    @Override
    @SuppressWarnings("ReferenceEquality") // only this very transaction is committing
    public void afterAllCallbacks(TransactionExecution committing) {
        if (committing != transaction) return;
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
