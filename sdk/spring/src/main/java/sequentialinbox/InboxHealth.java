package sequentialinbox;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.util.ClassUtils;

/**
 * Registers the health indicator sequentialInbox. The indicator is a dynamic proxy, because the interface
 * HealthIndicator is in different packages in Spring Boot 3 and 4, and the starter works with both.
 */
final class InboxHealth implements ImportBeanDefinitionRegistrar {
    private static final String NAME = "sequentialInboxHealthIndicator";
    private static final ClassLoader LOADER = InboxHealth.class.getClassLoader();

    private final BeanFactory beans;
    private final boolean isEnabled;

    InboxHealth(BeanFactory beans, Environment properties) {
        this.beans = beans;
        isEnabled = properties.getProperty("management.health.sequential-inbox.enabled", Boolean.class,
            properties.getProperty("management.health.defaults.enabled", Boolean.class, true));
    }

    @Override
    public void registerBeanDefinitions(AnnotationMetadata importer, BeanDefinitionRegistry registry) {
        for (var boot : List.of("org.springframework.boot.actuate.health", "org.springframework.boot.health.contributor")) {
            var name = boot + ".HealthIndicator";
            if (!isEnabled || !ClassUtils.isPresent(name, LOADER) || registry.containsBeanDefinition(NAME)) continue;
            registry.registerBeanDefinition(NAME, definition(ClassUtils.resolveClassName(name, LOADER)));
        }
    }

    @SuppressWarnings("ReferenceEquality") // a proxy equals only itself
    private <T> RootBeanDefinition definition(Class<T> indicator) {
        InvocationHandler calls = (proxy, method, arguments) -> switch (method.getName()) {
            case "equals" -> proxy == arguments[0];
            case "hashCode" -> System.identityHashCode(proxy);
            case "toString" -> NAME;
            default -> method.isDefault()
                ? InvocationHandler.invokeDefault(proxy, method, arguments) : health(method.getReturnType());
        };
        return new RootBeanDefinition(
            indicator, () -> indicator.cast(Proxy.newProxyInstance(LOADER, new Class<?>[] {indicator}, calls)));
    }

    private Object health(Class<?> type) throws ReflectiveOperationException {
        var states = new TreeMap<String, String>();
        beans.getBeanProvider(Inbox.class).stream().flatMap(it -> it.lifecycle().started()).forEach(workers ->
            states.merge(workers.consumer(), workers.isAlive() ? "UP" : "DOWN", (a, b) -> a.equals(b) ? a : "DOWN"));
        beans.getBeanProvider(StartedListeners.class).stream().flatMap(StartedListeners::namesOfDead)
            .forEach(name -> states.put("listener " + name, "DOWN"));
        var builder = type.getMethod(states.containsValue("DOWN") ? "down" : "up").invoke(null);
        builder.getClass().getMethod("withDetails", Map.class).invoke(builder, states);
        return builder.getClass().getMethod("build").invoke(builder);
    }
}
