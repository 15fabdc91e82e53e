package sequentialinbox.internal.processing;

import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import java.util.stream.Stream;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventType;
import org.hibernate.resource.transaction.spi.TransactionObserver;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Runs {@code finish}, which calls inbox_done(), as the last thing before Hibernate's COMMIT. After all of Spring's
 * callbacks, Hibernate still runs code of the application: a flush with the entities' callbacks, its interceptor, and
 * its synchronizations. Its observers come last, so this class is one.
 */
final class HibernateCommit implements TransactionObserver {
    private final SessionImplementor session;
    private final Runnable finish;

    private HibernateCommit(SessionImplementor session, Runnable finish) {
        this.session = session;
        this.finish = finish;
    }

    /** Returns null if the manager's current transaction is not one of Hibernate. */
    static HibernateCommit register(PlatformTransactionManager manager, Runnable finish, Runnable onCommitted) {
        if (!(manager instanceof ResourceTransactionManager owner
            && TransactionSynchronizationManager.getResource(owner.getResourceFactory()) instanceof EntityManagerHolder jpa
            && jpa.getEntityManager().getDelegate() instanceof SessionImplementor session)) return null;
        // A callback that throws after the commit makes Spring report a rollback. This synchronization is Hibernate's
        // first, so it hears of the commit before any such callback runs.
        session.getTransaction().registerSynchronization(new Synchronization() {
            @Override
            public void beforeCompletion() {}

            @Override
            public void afterCompletion(int status) {
                if (status == Status.STATUS_COMMITTED) onCommitted.run();
            }
        });
        HibernateTenants.guard(session);
        TenantConnections.guard(session);
        return new HibernateCommit(session, finish);
    }

    /**
     * Whether a handler has left Hibernate work for the commit. Optimistic lock modes and Envers act before the commit,
     * and caches and some listeners after it. One of the registered synchronizations is our own.
     */
    boolean hasWork() {
        var actions = session.asEventSource().getActionQueue();
        return actions.hasBeforeTransactionActions() || (actions.hasAfterTransactionActions() && hasCacheOrListener())
            || HibernateInternals.countSynchronizations(session) > 1;
    }

    /**
     * Each bulk update leaves an action for after the commit, which does nothing without a cache or a post-commit
     * listener.
     */
    private boolean hasCacheOrListener() {
        var options = session.getFactory().getSessionFactoryOptions();
        var listeners = session.getFactory().getEventEngine().getListenerRegistry();
        return options.isSecondLevelCacheEnabled() || options.isQueryCacheEnabled()
            || Stream.<EventType<?>>of(
                    EventType.POST_COMMIT_INSERT, EventType.POST_COMMIT_UPDATE, EventType.POST_COMMIT_DELETE)
                .anyMatch(it -> !listeners.getEventListenerGroup(it).isEmpty());
    }

    void clearEntities() {
        session.clear();
    }

    void observe() {
        session.getTransactionCoordinator().addObserver(this);
    }

    /** Removes the observer, because with spring.jpa.open-in-view, Hibernate's session outlives the transaction. */
    void close() {
        session.getTransactionCoordinator().removeObserver(this);
    }

    @Override
    public void afterBegin() {}

    @Override
    public void beforeCompletion() {
        finish.run();
    }

    @Override
    public void afterCompletion(boolean isSuccessful, boolean isDelayed) {}
}
