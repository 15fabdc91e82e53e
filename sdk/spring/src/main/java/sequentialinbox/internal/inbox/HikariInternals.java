package sequentialinbox.internal.inbox;

import java.sql.Connection;
import java.sql.SQLException;
import org.springframework.util.Assert;

/** Recognizes an error of HikariCP that has neither a class of its own nor an SQLSTATE. */
public final class HikariInternals {
    private HikariInternals() {}

    public static void check() {
        if (!Pools.HAS_HIKARI) return;
        new Library("HikariCP").check(() -> {
            var holder = Class.forName("com.zaxxer.hikari.pool.ProxyConnection$ClosedConnection");
            var closed = (Connection) Library.field(holder, "CLOSED_CONNECTION", Connection.class).get(null);
            try {
                closed.rollback();
            } catch (SQLException error) {
                Assert.state(isEvicted(error), () -> "a closed connection throws " + error);
            }
        });
    }

    /**
     * Whether Hikari has closed a broken connection. The rollback of a {@code @Transactional} listener then fails with this
     * error, which has no SQLSTATE, and Spring throws it instead of the one that has shown the outage.
     */
    public static boolean isEvicted(Throwable error) {
        return error instanceof SQLException sql && sql.getSQLState() == null && "Connection is closed".equals(sql.getMessage());
    }
}
