import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;

/** Claims and retries with JDBC, for suite/tools/autocommit.rs. */
public final class Autocommit {
    public static void main(String[] arguments) throws SQLException {
        var env = System.getenv();
        var url = "jdbc:postgresql://%s:%s/%s?user=%s&assumeMinServerVersion=15&prepareThreshold=%d".formatted(
            env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"), env.get("PGUSER"),
            Boolean.parseBoolean(arguments[1]) ? 5 : 0);
        try (var connection = DriverManager.getConnection(url);
             var claim = connection.prepareStatement("SELECT inbox.inbox_claim('billing', ?)");
             var retry = connection.prepareStatement("CALL inbox.inbox_retry_all(?, per_second => ?)")) {
            for (int id = 0; id < Integer.parseInt(arguments[0]); id++) {
                claim.setString(1, String.valueOf(id));
                String sqlstate = null;
                try {
                    isNew(claim);
                } catch (SQLException error) {
                    sqlstate = error.getSQLState();
                }
                connection.setAutoCommit(false);
                System.out.println(sqlstate + " " + isNew(claim));
                connection.commit();
                connection.setAutoCommit(true);
            }
            retry.setString(1, "mail");
            retry.setInt(2, 100);
            try (var counts = retry.executeQuery()) {
                counts.next();
                System.out.println(counts.getLong("retried") + " " + counts.getLong("left_out"));
            }
        }
    }

    private static boolean isNew(PreparedStatement claim) throws SQLException {
        try (var rows = claim.executeQuery()) {
            return rows.next() && rows.getBoolean(1);
        }
    }
}
