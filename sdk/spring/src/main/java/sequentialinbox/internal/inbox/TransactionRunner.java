package sequentialinbox.internal.inbox;

import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.interceptor.DefaultTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;

/**
 * Runs work in a new transaction, as {@code @Transactional(propagation = REQUIRES_NEW)} would. It uses Spring's
 * interceptor, because with a TransactionTemplate, a handler that calls {@code currentTransactionStatus()} would get
 * the status of the caller's transaction.
 */
public final class TransactionRunner {
    interface Work {
        <T> T run(Supplier<T> work);
    }

    private final AbstractPlatformTransactionManager manager;
    private final DataSource dataSource;
    private final Work transactional;

    public TransactionRunner(AbstractPlatformTransactionManager manager, DataSource dataSource) {
        this.manager = manager;
        this.dataSource = TransactionManagers.target(dataSource);
        var requiresNew = new DefaultTransactionAttribute(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        var proxies = new ProxyFactory((Work) Supplier::get);
        proxies.addAdvice(new TransactionInterceptor((TransactionManager) manager, (_, _) -> requiresNew));
        transactional = (Work) proxies.getProxy(Work.class.getClassLoader());
    }

    <T> T run(Supplier<T> work) {
        return transactional.run(work);
    }

    public AbstractPlatformTransactionManager manager() {
        return manager;
    }

    public DataSource dataSource() {
        return dataSource;
    }
}
