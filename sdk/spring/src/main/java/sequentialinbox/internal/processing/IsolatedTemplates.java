package sequentialinbox.internal.processing;

import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Does for each TransactionTemplate bean with a strict isolation level what {@link IsolationRequests} does for methods.
 * A template that is no bean cannot be seen: it talks only to the transaction manager, whose methods are final.
 */
public final class IsolatedTemplates implements BeanPostProcessor {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof TransactionTemplate template && IsolationRequests.mayNeedMore(template)) {
            template.setTransactionManager(new Asking("the TransactionTemplate " + name, template.getTransactionManager()));
        }
        return bean;
    }

    private record Asking(String asker, PlatformTransactionManager manager) implements PlatformTransactionManager {
        @Override
        public TransactionStatus getTransaction(TransactionDefinition asked) {
            if (IsolationRequests.mayNeedMore(asked)) {
                HandlerTransaction.current().filter(it -> it.isJoinedBy(manager)).ifPresent(it -> it.require(asker, asked));
            }
            return manager.getTransaction(asked);
        }

        @Override
        public void commit(TransactionStatus status) {
            manager.commit(status);
        }

        @Override
        public void rollback(TransactionStatus status) {
            manager.rollback(status);
        }
    }
}
