package sequentialinbox;

import static sequentialinbox.Log.log;

import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.util.ClassUtils;

/**
 * Warns once of each {@code @Transactional} method that asks for an isolation level, but joins a handler's transaction
 * that has another. Spring ignores the method's level and publishes no event, so this class wraps the source in which
 * Spring's interceptor looks up the annotation.
 */
final class IsolationWarnings implements TransactionAttributeSource {
    private record Join(String consumer, Method method) {}

    private static final Set<Integer> JOINING = Set.of(
        TransactionDefinition.PROPAGATION_REQUIRED, TransactionDefinition.PROPAGATION_SUPPORTS,
        TransactionDefinition.PROPAGATION_MANDATORY, TransactionDefinition.PROPAGATION_NESTED);

    private final TransactionAttributeSource annotations;
    private final Set<Join> checked = ConcurrentHashMap.newKeySet();

    private IsolationWarnings(TransactionAttributeSource annotations) {
        this.annotations = annotations;
    }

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
            HandlerTransaction.current().ifPresent(it -> check(it, method, asked.getIsolationLevel()));
        }
        return asked;
    }

    private void check(HandlerTransaction transaction, Method method, int level) {
        var join = new Join(transaction.consumer(), method);
        try {
            if (!checked.add(join) || transaction.isolation() == level) return;
            var asked = Stream.of(Isolation.values()).filter(it -> it.value() == level).findAny().orElseThrow();
            log.warn("{}: {} asks for the isolation level {}, but the handler's transaction has another: use"
                + " Consumer.withIsolation", join.consumer, ClassUtils.getQualifiedMethodName(method), asked);
        } catch (SQLException aborted) {
            checked.remove(join);
        }
    }
}
