package sequentialinbox;

import java.lang.reflect.Method;
import java.util.Set;
import java.util.stream.Stream;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.util.ClassUtils;
import org.springframework.util.StringUtils;

/**
 * Stops a {@code @Transactional} method that asks for a stricter isolation level than the handler's transaction has, so
 * that the handler can be repeated at that level. Spring ignores the level of a method that joins a transaction, and
 * publishes no event, so this class wraps the source in which Spring's interceptor looks up the annotation.
 */
final class IsolationRequests implements TransactionAttributeSource {
    /** The exception's text quotes no payload, so it can be logged. */
    @SuppressWarnings("serial")
    static final class TooWeak extends RuntimeException {
        final Isolation asked;

        TooWeak(Method method, Isolation asked) {
            super(ClassUtils.getQualifiedMethodName(method) + " asks for the isolation level " + asked);
            this.asked = asked;
        }
    }

    private static final Set<Integer> JOINING = Set.of(
        TransactionDefinition.PROPAGATION_REQUIRED, TransactionDefinition.PROPAGATION_SUPPORTS,
        TransactionDefinition.PROPAGATION_MANDATORY, TransactionDefinition.PROPAGATION_NESTED);

    private final TransactionAttributeSource annotations;
    private final BeanFactory beans;

    private IsolationRequests(TransactionAttributeSource annotations, BeanFactory beans) {
        this.annotations = annotations;
        this.beans = beans;
    }

    static void install(ListableBeanFactory beans) {
        for (var interceptor : beans.getBeansOfType(TransactionInterceptor.class, false, false).values()) {
            var source = interceptor.getTransactionAttributeSource();
            if (source == null || source instanceof IsolationRequests) continue;
            interceptor.setTransactionAttributeSource(new IsolationRequests(source, beans));
        }
    }

    @Override
    public boolean isCandidateClass(Class<?> type) {
        return annotations.isCandidateClass(type);
    }

    @Override
    public TransactionAttribute getTransactionAttribute(Method method, Class<?> type) {
        var asked = annotations.getTransactionAttribute(method, type);
        // PostgreSQL has no level below READ COMMITTED.
        if (asked != null && asked.getIsolationLevel() > TransactionDefinition.ISOLATION_READ_COMMITTED) {
            HandlerTransaction.current().filter(it -> joins(asked, it)).ifPresent(it -> it.require(method, levelOf(asked)));
        }
        return asked;
    }

    /** A method can name the transaction manager of another database. */
    private boolean joins(TransactionAttribute asked, HandlerTransaction transaction) {
        if (!JOINING.contains(asked.getPropagationBehavior())) return false;
        if (!StringUtils.hasText(asked.getQualifier())) return true;
        var named = BeanFactoryAnnotationUtils.qualifiedBeanOfType(beans, TransactionManager.class, asked.getQualifier());
        return named == transaction.manager() || AopProxyUtils.getSingletonTarget(named) == transaction.manager();
    }

    private static Isolation levelOf(TransactionAttribute asked) {
        return Stream.of(Isolation.values()).filter(it -> it.value() == asked.getIsolationLevel()).findAny().orElseThrow();
    }
}
