package sequentialinbox.internal.processing;

import java.util.function.Supplier;
import org.hibernate.Filter;
import org.hibernate.binder.internal.TenantIdBinder;
import org.hibernate.engine.spi.FilterDefinition;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.internal.FilterImpl;
import org.hibernate.resource.transaction.internal.SynchronizationRegistryStandardImpl;
import org.springframework.util.Assert;
import sequentialinbox.internal.inbox.Library;

/** What the starter needs of Hibernate beyond its API and its SPI. */
public final class HibernateInternals {
    /** The filter that limits queries to the tenant of {@code @TenantId}. The compiler copies the name into this class. */
    static final String TENANT_FILTER = TenantIdBinder.FILTER_NAME;

    private HibernateInternals() {}

    public static void check() {
        new Library("Hibernate").check(() -> {
            var name = Library.field(TenantIdBinder.class, "FILTER_NAME", String.class).get(null);
            Assert.state(TENANT_FILTER.equals(name), () -> "the tenant's filter is called " + name);
            var _ = FilterImpl.class.getConstructor(FilterDefinition.class);
            var _ = FilterImpl.class.getMethod("getParameter", String.class);
            var _ = FilterImpl.class.getMethod("validate");
            var _ = SynchronizationRegistryStandardImpl.class.getMethod("getNumberOfRegisteredSynchronizations");
        });
    }

    static int countSynchronizations(SessionImplementor session) {
        var all = (SynchronizationRegistryStandardImpl) session.getTransactionCoordinator().getLocalSynchronizations();
        return all.getNumberOfRegisteredSynchronizations();
    }

    /** Returns a filter that fails each query that needs the tenant, also a count or a bulk update, which loads no entity. */
    @SuppressWarnings("serial")
    static Filter refusingTenantFilter(SessionFactoryImplementor factory, Supplier<RuntimeException> refusal) {
        return new FilterImpl(factory.getFilterDefinition(TENANT_FILTER)) {
            @Override
            public void validate() {}

            @Override
            public Object getParameter(String name) {
                throw refusal.get();
            }
        };
    }
}
