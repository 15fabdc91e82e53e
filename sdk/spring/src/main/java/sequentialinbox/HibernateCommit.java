package sequentialinbox;

import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.resource.transaction.spi.TransactionCoordinator;
import org.hibernate.resource.transaction.spi.TransactionObserver;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Follows a commit into Hibernate, which runs more code after all of Spring's callbacks: a flush with the entities'
 * callbacks, its interceptor, its synchronizations, and last of all its observers.
 */
final class HibernateCommit implements TransactionObserver {
    private final TransactionCoordinator coordinator;
    private final Commit commit;

    private HibernateCommit(TransactionCoordinator coordinator, Commit commit) {
        this.coordinator = coordinator;
        this.commit = commit;
    }

    /** Returns null if the manager's current transaction is not one of Hibernate. */
    static HibernateCommit register(PlatformTransactionManager manager, Commit commit) {
        if (!(manager instanceof ResourceTransactionManager owner
            && TransactionSynchronizationManager.getResource(owner.getResourceFactory()) instanceof EntityManagerHolder jpa
            && jpa.getEntityManager().getDelegate() instanceof SessionImplementor session)) return null;
        // The first synchronization hears of the commit before any callback can throw, and make Spring report a rollback.
        session.getTransaction().registerSynchronization(new Synchronization() {
            @Override
            public void beforeCompletion() {}

            @Override
            public void afterCompletion(int status) {
                if (status == Status.STATUS_COMMITTED) commit.committed();
            }
        });
        return new HibernateCommit(session.getTransactionCoordinator(), commit);
    }

    void observe() {
        coordinator.addObserver(this);
    }

    /** With open-in-view, the session outlives the transaction. */
    void close() {
        coordinator.removeObserver(this);
    }

    @Override
    public void afterBegin() {}

    @Override
    public void beforeCompletion() {
        commit.finish();
    }

    @Override
    public void afterCompletion(boolean isSuccessful, boolean isDelayed) {}
}
