package sequentialinbox;

import java.util.TreeMap;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import sequentialinbox.internal.kafka.StartedListeners;

/** Creates the health indicator sequentialInbox, if the application has Spring Boot's health checks. */
@Configuration(proxyBeanMethods = false)
@ConditionalOnClass(HealthIndicator.class)
@ConditionalOnEnabledHealthIndicator("sequential-inbox")
class InboxHealth {
    @Bean
    @ConditionalOnMissingBean(name = "sequentialInboxHealthIndicator")
    HealthIndicator sequentialInboxHealthIndicator(BeanFactory beans) {
        return () -> health(beans);
    }

    private static Health health(BeanFactory beans) {
        var states = new TreeMap<String, String>();
        beans.getBeanProvider(Inbox.class).stream().flatMap(it -> it.lifecycle().started()).forEach(workers ->
            states.merge(workers.consumer(), workers.isAlive() ? "UP" : "DOWN", (a, b) -> a.equals(b) ? a : "DOWN"));
        beans.getBeanProvider(StartedListeners.class).stream().flatMap(StartedListeners::namesOfDead)
            .forEach(name -> states.put("listener " + name, "DOWN"));
        return (states.containsValue("DOWN") ? Health.down() : Health.up()).withDetails(states).build();
    }
}
