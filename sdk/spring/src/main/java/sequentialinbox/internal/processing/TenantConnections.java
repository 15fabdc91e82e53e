package sequentialinbox.internal.processing;

import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import org.hibernate.SessionEventListener;
import org.hibernate.SessionFactory;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PersistContext;
import org.hibernate.event.spi.PersistEvent;
import org.hibernate.event.spi.PersistEventListener;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import sequentialinbox.internal.inbox.Advice;
import sequentialinbox.internal.inbox.Threads;

/**
 * Guards an application in which Hibernate has a schema or a database for each tenant. Hibernate chooses the connection
 * when the transaction begins, so a worker always gets that of the default tenant. A message is therefore refused if its
 * caller has another tenant, and a handler fails if it uses JPA after it has set one.
 */
final class TenantConnections {
    /** The factories that have our event listener. Guarded by this class. */
    private static final Set<SessionFactoryImplementor> OBSERVED = Collections.newSetFromMap(new WeakHashMap<>());

    private TenantConnections() {}

    /**
     * Throws if this thread has another tenant than the workers. If they have none, nothing is refused here, because
     * Hibernate does not let them begin a transaction.
     */
    static void checkCaller(TransactionManager manager) {
        var resource = manager instanceof ResourceTransactionManager owner ? owner.getResourceFactory() : null;
        if (!(resource instanceof SessionFactory proxy)) return;
        var factory = proxy.unwrap(SessionFactoryImplementor.class);
        if (!choosesByTenant(factory)) return;
        var ofWorkers = Threads.apartFromCaller(() -> tenantOfThread(factory));
        if (ofWorkers != null) checkThreadHas(ofWorkers, factory);
    }

    /** Guards the session of a handler's transaction. */
    static void guard(SessionImplementor session) {
        if (!choosesByTenant(session.getFactory())) return;
        observe(session.getFactory());
        var guard = new Guard(session);
        session.addEventListeners(guard);
        TransactionSynchronizationManager.registerSynchronization(guard);
    }

    private static boolean choosesByTenant(SessionFactoryImplementor factory) {
        var options = factory.getSessionFactoryOptions();
        return options.getCurrentTenantIdentifierResolver() != null && (options.isMultiTenancyEnabled()
            || options.getTenantSchemaMapper() != null || options.getTenantCredentialsMapper() != null);
    }

    /** Returns null if the thread has no tenant, in which case many resolvers throw. */
    private static Object tenantOfThread(SessionFactoryImplementor factory) {
        try {
            return factory.getSessionFactoryOptions().getCurrentTenantIdentifierResolver().resolveCurrentTenantIdentifier();
        } catch (RuntimeException _) {
            return null;
        }
    }

    private static void checkThreadHas(Object tenant, SessionFactoryImplementor factory) {
        var current = tenantOfThread(factory);
        if (current != null && !current.equals(tenant)) throw new Advice.OtherTenant();
    }

    /** A handler may open further sessions, for any tenant. With spring.jpa.open-in-view, its own one outlives it. */
    private static void checkIfOfHandler(SessionImplementor session) {
        var isOfHandler = TransactionSynchronizationManager.isSynchronizationActive()
            && TransactionSynchronizationManager.getSynchronizations().contains(new Guard(session));
        if (isOfHandler) checkThreadHas(session.getTenantIdentifierValue(), session.getFactory());
    }

    private static synchronized void observe(SessionFactoryImplementor factory) {
        if (!OBSERVED.add(factory)) return;
        factory.getEventEngine().getListenerRegistry().getEventListenerGroup(EventType.PERSIST).prependListener(new BeforePersist());
    }

    /** Marks the session of a handler's transaction, and checks before each of its statements. */
    @SuppressWarnings("serial")
    private record Guard(SessionImplementor session) implements SessionEventListener, TransactionSynchronization {
        @Override
        public void jdbcPrepareStatementStart() {
            checkIfOfHandler(session);
        }
    }

    /** The INSERT of a new entity can wait for the flush, by which time the handler has cleared its tenant. */
    private static final class BeforePersist implements PersistEventListener {
        @Override
        public void onPersist(PersistEvent event) {
            checkIfOfHandler(event.getSession());
        }

        @Override
        public void onPersist(PersistEvent event, PersistContext cascade) {
            onPersist(event);
        }
    }
}
