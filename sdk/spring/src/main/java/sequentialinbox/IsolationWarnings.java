package sequentialinbox;

import java.lang.reflect.Method;
import java.util.Set;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionInterceptor;

/**
 * Tells a handler's transaction about each {@code @Transactional} method that joins it and asks for an isolation level.
 * Spring ignores that level without any event, so this listens where its interceptor looks up the annotation.
 */
record IsolationWarnings(TransactionAttributeSource annotations) implements TransactionAttributeSource {
    private static final Set<Integer> JOINING = Set.of(
        TransactionDefinition.PROPAGATION_REQUIRED, TransactionDefinition.PROPAGATION_SUPPORTS,
        TransactionDefinition.PROPAGATION_MANDATORY, TransactionDefinition.PROPAGATION_NESTED);

    static void install(ListableBeanFactory beans) {
        for (var interceptor : beans.getBeansOfType(TransactionInterceptor.class, false, false).values()) {
            var source = interceptor.getTransactionAttributeSource();
            if (source == null || source instanceof IsolationWarnings) continue;
            interceptor.setTransactionAttributeSource(new IsolationWarnings(source));
        }
    }

    @Override
    public boolean isCandidateClass(Class<?> type) {
        return annotations.isCandidateClass(type);
    }

    @Override
    public TransactionAttribute getTransactionAttribute(Method method, Class<?> type) {
        var asked = annotations.getTransactionAttribute(method, type);
        if (asked != null && asked.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT
            && JOINING.contains(asked.getPropagationBehavior())) {
            HandlerTransaction.current().ifPresent(it -> it.onJoin(method, asked.getIsolationLevel()));
        }
        return asked;
    }
}
