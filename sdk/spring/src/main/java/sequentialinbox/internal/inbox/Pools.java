package sequentialinbox.internal.inbox;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import javax.sql.DataSource;
import org.springframework.boot.jdbc.DataSourceUnwrapper;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.util.ClassUtils;

/** Operations on a connection pool for which JDBC has no interface. Of the real pools, only HikariCP is supported. */
public final class Pools {
    static final boolean HAS_HIKARI =
        ClassUtils.isPresent("com.zaxxer.hikari.HikariDataSource", Pools.class.getClassLoader());

    private Pools() {}

    /** Makes the pool replace a connection now, because the handler that holds it may never return it. */
    static void replace(DataSource dataSource, Connection connection) {
        var pool = hikari(dataSource);
        if (pool != null) pool.evictConnection(DataSourceUtils.getTargetConnection(connection));
    }

    public static boolean hasOneConnection(DataSource dataSource) {
        if (DataSourceUnwrapper.unwrap(dataSource, SingleConnectionDataSource.class) != null) return true;
        var pool = hikari(dataSource);
        return pool != null && pool.getMaximumPoolSize() == 1;
    }

    private static HikariDataSource hikari(DataSource dataSource) {
        return HAS_HIKARI ? DataSourceUnwrapper.unwrap(dataSource, HikariDataSource.class) : null;
    }
}
