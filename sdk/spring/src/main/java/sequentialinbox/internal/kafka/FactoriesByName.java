package sequentialinbox.internal.kafka;

import java.util.Set;
import org.springframework.beans.factory.config.BeanDefinitionHolder;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.DependencyDescriptor;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.context.annotation.ContextAnnotationAutowireCandidateResolver;
import org.springframework.core.PriorityOrdered;

/**
 * Injects the container factories inboxListeners and inboxBatchListeners into the fields and parameters that have their
 * names. These beans have defaultCandidate = false, so that they are never injected by type. Spring then ignores a
 * field's name too, and would inject the application's own factory, whose error handler skips records.
 */
public final class FactoriesByName implements BeanFactoryPostProcessor, PriorityOrdered {
    private static final Set<String> NAMES = Set.of("inboxListeners", "inboxBatchListeners");

    /**
     * Replaces only Spring's default resolver. If another library has installed its own, that library's beans depend on
     * it.
     */
    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
        if (beans instanceof DefaultListableBeanFactory factory
                && factory.getAutowireCandidateResolver().getClass() == ContextAnnotationAutowireCandidateResolver.class) {
            factory.setAutowireCandidateResolver(new Resolver());
        }
    }

    /** A CustomAutowireConfigurer must run later, or it would add its qualifier types to the resolver that we replace. */
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    private static final class Resolver extends ContextAnnotationAutowireCandidateResolver {
        @Override
        public boolean isAutowireCandidate(BeanDefinitionHolder bean, DependencyDescriptor dependency) {
            var name = bean.getBeanName();
            if (!NAMES.contains(name) || !name.equals(dependency.getDependencyName())) {
                return super.isAutowireCandidate(bean, dependency);
            }
            var candidate = ((AbstractBeanDefinition) bean.getBeanDefinition()).cloneBeanDefinition();
            candidate.setDefaultCandidate(true);
            return super.isAutowireCandidate(new BeanDefinitionHolder(candidate, name), dependency);
        }
    }
}
