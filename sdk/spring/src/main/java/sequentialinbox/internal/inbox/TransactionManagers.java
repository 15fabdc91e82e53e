package sequentialinbox.internal.inbox;

import jakarta.persistence.EntityManagerFactory;
import java.util.Comparator;
import java.util.Optional;
import javax.sql.DataSource;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.springframework.util.ClassUtils;

/**
 * Finds the transaction manager of a database, or creates one. The application's only manager need not be the right
 * one: with spring.kafka.producer.transaction-id-prefix, Kafka has a manager too, and if Spring Boot creates that one
 * first, it creates none for the database.
 */
public final class TransactionManagers {
    private static final ClassLoader LOADER = TransactionManagers.class.getClassLoader();
    private static final boolean HAS_JPA = ClassUtils.isPresent("jakarta.persistence.EntityManagerFactory", LOADER)
        && ClassUtils.isPresent("org.springframework.orm.jpa.JpaTransactionManager", LOADER);

    private TransactionManagers() {}

    @SuppressWarnings("ReferenceEquality") // the primary bean is one instance
    public static AbstractPlatformTransactionManager find(DataSource dataSource, ListableBeanFactory beans) {
        var managers = beans.getBeanProvider(PlatformTransactionManager.class);
        var primary = managers.getIfUnique();
        // The primary manager comes first, and then JPA's: JdbcTemplate joins a transaction of JPA, but JPA does not
        // join one of JDBC.
        var preference = Comparator.<PlatformTransactionManager, Boolean>comparing(it -> it != primary)
            .thenComparing(it -> it instanceof DataSourceTransactionManager);
        return managers.orderedStream().sorted(preference)
            .map(TransactionManagers::withoutProxy)
            .filter(it -> it instanceof AbstractPlatformTransactionManager && manages(it, dataSource))
            .map(AbstractPlatformTransactionManager.class::cast).findFirst()
            .orElseGet(() -> create(dataSource, beans));
    }

    /** Whether JPA and {@code @Transactional} methods use this data source by default, as far as the beans tell. */
    public static boolean isPrimary(DataSource dataSource, ListableBeanFactory beans) {
        var primary = beans.getBeanProvider(DataSource.class).getIfUnique(
            () -> dataSourceOf(beans.getBeanProvider(PlatformTransactionManager.class).getIfUnique()));
        return primary == null || isSame(primary, dataSource);
    }

    /** Returns the data source to which a transaction manager binds its connection. */
    static DataSource target(DataSource dataSource) {
        return dataSource instanceof TransactionAwareDataSourceProxy proxy ? proxy.getTargetDataSource() : dataSource;
    }

    public static boolean manages(Object manager, DataSource dataSource) {
        var managed = dataSourceOf(withoutProxy(manager));
        return managed != null && isSame(managed, dataSource);
    }

    private static Object withoutProxy(Object manager) {
        return AopProxyUtils.getSingletonTarget(manager) instanceof PlatformTransactionManager target ? target : manager;
    }

    /**
     * Reads the property dataSource by reflection. The managers of JDBC, JPA and Hibernate all have it, but share no
     * interface for it.
     */
    private static DataSource dataSourceOf(Object manager) {
        var properties = manager == null ? null : new BeanWrapperImpl(manager);
        return properties != null && properties.isReadableProperty("dataSource")
            && properties.getPropertyValue("dataSource") instanceof DataSource managed ? managed : null;
    }

    @SuppressWarnings("ReferenceEquality") // Spring binds a transaction to the instance
    private static boolean isSame(DataSource one, DataSource other) {
        return TransactionSynchronizationUtils.unwrapResourceIfNecessary(target(one))
            == TransactionSynchronizationUtils.unwrapResourceIfNecessary(target(other));
    }

    /**
     * Creates a manager for a database that has none. It throws if the application has any manager other than Kafka's,
     * such as JTA's, because a handler's writes could then go through that one, outside the inbox's transaction.
     */
    private static AbstractPlatformTransactionManager create(DataSource dataSource, ListableBeanFactory beans) {
        beans.getBeansOfType(PlatformTransactionManager.class).forEach((name, manager) -> {
            if (manager.getClass().getName().startsWith("org.springframework.kafka.")) return;
            throw new IllegalStateException("the inbox needs a JdbcTransactionManager or a JpaTransactionManager for its"
                + " DataSource, and the bean " + name + (dataSourceOf(manager) == null ? " is neither" : " is for another"
                + " DataSource: declare a @Primary JdbcTemplate for that one, or a manager for this one"));
        });
        var jpa = HAS_JPA ? Jpa.create(dataSource, beans) : Optional.<AbstractPlatformTransactionManager>empty();
        return jpa.orElseGet(() -> new JdbcTransactionManager(dataSource));
    }

    /** A class of its own, because JPA is optional. */
    private static final class Jpa {
        static Optional<AbstractPlatformTransactionManager> create(DataSource dataSource, ListableBeanFactory beans) {
            return beans.getBeanProvider(EntityManagerFactory.class).orderedStream()
                .<AbstractPlatformTransactionManager>map(JpaTransactionManager::new)
                .filter(it -> manages(it, dataSource)).findFirst();
        }
    }
}
