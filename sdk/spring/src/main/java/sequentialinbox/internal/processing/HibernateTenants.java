package sequentialinbox.internal.processing;

import java.lang.reflect.AnnotatedElement;
import java.util.Collections;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.Stream;
import org.hibernate.Filter;
import org.hibernate.annotations.TenantId;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.event.spi.PreInsertEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Fails a handler that uses an entity with {@code @TenantId}. Hibernate chooses the tenant when the transaction begins,
 * which is before the handler runs. A retry in a worker's thread would therefore read and write as the default tenant.
 * Entities without that annotation are not affected.
 */
final class HibernateTenants implements TransactionSynchronization {
    /** The factories that have our event listeners. Guarded by this class. */
    private static final Set<SessionFactoryImplementor> OBSERVED = Collections.newSetFromMap(new WeakHashMap<>());
    private static final ClassValue<Boolean> HAS_TENANT = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> entity) {
            return Stream.<Class<?>>iterate(entity, Objects::nonNull, Class::getSuperclass)
                .<AnnotatedElement>flatMap(it -> Stream.concat(Stream.of(it.getDeclaredFields()), Stream.of(it.getDeclaredMethods())))
                .anyMatch(it -> it.isAnnotationPresent(TenantId.class));
        }
    };

    private final SessionImplementor session;
    /** The filter that limits queries to the session's tenant. It is null for a root tenant. */
    private final Filter filter;

    private HibernateTenants(SessionImplementor session) {
        this.session = session;
        filter = session.getEnabledFilter(HibernateInternals.TENANT_FILTER);
    }

    /** Guards the session until the current transaction ends. */
    static void guard(SessionImplementor session) {
        if (!session.getFactory().getDefinedFilterNames().contains(HibernateInternals.TENANT_FILTER)) return;
        observe(session.getFactory());
        var guard = new HibernateTenants(session);
        TransactionSynchronizationManager.registerSynchronization(guard);
        if (guard.filter == null) return;
        guard.useFilter(HibernateInternals.refusingTenantFilter(session.getFactory(), HibernateTenants::refusal));
    }

    /** With spring.jpa.open-in-view, the session outlives the transaction. */
    @Override
    public void afterCompletion(int status) {
        if (filter != null) useFilter(filter);
    }

    private void useFilter(Filter replacement) {
        session.getLoadQueryInfluencers().getEnabledFilters().replace(HibernateInternals.TENANT_FILTER, replacement);
    }

    private static synchronized void observe(SessionFactoryImplementor factory) {
        if (!OBSERVED.add(factory)) return;
        PostLoadEventListener onLoad = event -> check(event.getEntity());
        PreInsertEventListener onInsert = event -> {
            check(event.getEntity());
            return false;
        };
        var listeners = factory.getEventEngine().getListenerRegistry();
        listeners.getEventListenerGroup(EventType.POST_LOAD).appendListener(onLoad);
        listeners.getEventListenerGroup(EventType.PRE_INSERT).appendListener(onInsert);
    }

    private static void check(Object entity) {
        var isRefused = HAS_TENANT.get(entity.getClass()) && TransactionSynchronizationManager.isSynchronizationActive()
            && TransactionSynchronizationManager.getSynchronizations().stream().anyMatch(HibernateTenants.class::isInstance);
        if (isRefused) throw refusal();
    }

    private static RuntimeException refusal() {
        return new IllegalStateException("a handler cannot use an entity with @TenantId, because a retry would get the"
            + " default tenant: map the tenant as an ordinary column, and set it from the message");
    }
}
