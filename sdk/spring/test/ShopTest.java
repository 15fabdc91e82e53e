package shop;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import app.FailoverSource;
import com.zaxxer.hikari.HikariDataSource;
import java.net.SocketTimeoutException;
import java.sql.Connection;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** Tests "Service" of docs/spring.md. With the properties of the page's own test, both share an application. */
@SpringBootTest(properties = {
    "spring.datasource.url=${TEST_DATASOURCE_URL}", "spring.kafka.listener.auto-startup=false", "inbox.workers.enabled=false"})
class ShopTest {
    @Test
    @Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
    void housekeepingRunsAgainAfterAFailover(@Autowired HikariDataSource pool) throws Exception {
        try (var source = new FailoverSource(new DriverManagerDataSource(pool.getJdbcUrl(), pool.getUsername(), pool.getPassword()))) {
            var shop = new Shop(new JdbcTemplate(source));
            source.silenceNextConnection();
            assertInstanceOf(SocketTimeoutException.class, assertThrows(DataAccessException.class, shop::keepHouse).getRootCause());
            shop.keepHouse();
        }
    }

    /** Many applications with JPA set spring.datasource.hikari.auto-commit=false. */
    @Test
    void housekeepingRunsOnAPoolWithoutAutocommit(@Autowired HikariDataSource usual, @Autowired JdbcTemplate jdbc) {
        var lastRun = "SELECT last_housekeeping_at::text FROM inbox.inbox_settings";
        var before = jdbc.queryForObject(lastRun, String.class);
        try (var pool = new HikariDataSource()) {
            pool.setDataSource(new DriverManagerDataSource(usual.getJdbcUrl(), usual.getUsername(), usual.getPassword()));
            pool.setAutoCommit(false);
            pool.setMaximumPoolSize(1);
            new Shop(new JdbcTemplate(pool)).keepHouse();
            assertNotEquals(before, jdbc.queryForObject(lastRun, String.class));
            assertFalse(new JdbcTemplate(pool).execute(Connection::getAutoCommit));
        }
    }
}
