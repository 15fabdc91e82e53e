package sequentialinbox;

import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;

/** Creates the {@link Inbox} for the database of the application's JdbcTemplate. */
@AutoConfiguration(afterName = {
    "org.springframework.boot.autoconfigure.jdbc.JdbcTemplateAutoConfiguration", // Spring Boot 3
    "org.springframework.boot.jdbc.autoconfigure.JdbcTemplateAutoConfiguration"})
@ConditionalOnSingleCandidate(JdbcTemplate.class)
public class InboxAutoConfiguration {
    @Bean
    @ConditionalOnMissingBean
    Inbox.Transactions inboxTransactions(JdbcTemplate jdbc, ListableBeanFactory beans) {
        return new Inbox.Transactions(jdbc.getDataSource(), beans);
    }

    @Bean
    @ConditionalOnMissingBean
    Inbox inbox(JdbcTemplate jdbc, Inbox.Transactions transactions, @Value(Inbox.SCHEMA_PROPERTY) String schema) {
        return new Inbox(jdbc, transactions, schema);
    }
}
