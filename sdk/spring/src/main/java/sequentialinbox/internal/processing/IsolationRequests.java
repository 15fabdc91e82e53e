package sequentialinbox.internal.processing;

import java.lang.reflect.Method;
import java.util.Set;
import java.util.stream.Stream;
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
public final class IsolationRequests implements TransactionAttributeSource {
    /** The exception's text quotes no payload, so it can be logged. */
    @SuppressWarnings("serial")
    static final class TooWeak extends RuntimeException {
        final Isolation asked;

        TooWeak(String asker, int level) {
            super(asker + " asks for the isolation level " + levelOf(level));
            asked = levelOf(level);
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

    public static void install(ListableBeanFactory beans) {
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
        if (mayNeedMore(asked)) {
            HandlerTransaction.current().filter(it -> joins(asked, it))
                .ifPresent(it -> it.require(ClassUtils.getQualifiedMethodName(method), asked));
        }
        return asked;
    }

    /** Whether this would join a transaction, and asks for more than READ COMMITTED, which is PostgreSQL's lowest level. */
    static boolean mayNeedMore(TransactionDefinition asked) {
        return asked != null && asked.getIsolationLevel() > TransactionDefinition.ISOLATION_READ_COMMITTED
            && JOINING.contains(asked.getPropagationBehavior());
    }

    /** A method can name the transaction manager of another database. */
    private boolean joins(TransactionAttribute asked, HandlerTransaction transaction) {
        if (!StringUtils.hasText(asked.getQualifier())) return true;
        var named = BeanFactoryAnnotationUtils.qualifiedBeanOfType(beans, TransactionManager.class, asked.getQualifier());
        return transaction.isJoinedBy(named);
    }

    private static Isolation levelOf(int number) {
        return Stream.of(Isolation.values()).filter(it -> it.value() == number).findAny().orElseThrow();
    }
}
