import org.flywaydb.core.Flyway;

/** Resets the database at this JDBC URL, and runs the migrations of examples/spring. */
public class CleanAndMigrate {
    public static void main(String[] args) {
        var flyway = Flyway.configure().dataSource(args[0], null, null).cleanDisabled(false).load();
        flyway.clean();
        flyway.migrate();
    }
}
