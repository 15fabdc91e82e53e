package app;

import java.net.URI;
import java.util.Map;
import java.util.UUID;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/**
 * A new database on the server of DATABASE_URL. With the property edition=extension, it has the extension in the schema
 * "mail". Otherwise, Inbox.install() puts inbox.sql there.
 */
record TestDatabase(String name) {
    private static final URI SERVER = URI.create(System.getenv("DATABASE_URL"));

    static TestDatabase create() {
        var database = new TestDatabase("spring_" + UUID.randomUUID().toString().replace("-", ""));
        ofServer().jdbc().execute("CREATE DATABASE " + database.name + " TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'");
        database.jdbc().execute("CREATE TABLE ledger (entry serial, id text)");
        if ("extension".equals(System.getProperty("edition"))) {
            database.jdbc().execute("CREATE SCHEMA mail; CREATE EXTENSION sequential_inbox SCHEMA mail");
        }
        return database;
    }

    private static TestDatabase ofServer() {
        return new TestDatabase(SERVER.getPath().length() > 1 ? SERVER.getPath().substring(1) : "postgres");
    }

    void drop() {
        ofServer().jdbc().execute("DROP DATABASE " + name + " WITH (FORCE)");
    }

    /** It has no pool. */
    DriverManagerDataSource dataSource() {
        var login = (SERVER.getUserInfo() == null ? System.getProperty("user.name") : SERVER.getUserInfo()).split(":", 2);
        var address = SERVER.getHost() + (SERVER.getPort() < 0 ? "" : ":" + SERVER.getPort());
        var options = SERVER.getRawQuery() == null ? "" : "?" + SERVER.getRawQuery();
        return new DriverManagerDataSource(
            "jdbc:postgresql://" + address + "/" + name + options, login[0], login.length > 1 ? login[1] : "");
    }

    JdbcTemplate jdbc() {
        return new JdbcTemplate(dataSource());
    }

    Map<String, Object> properties() {
        var source = dataSource();
        return Map.of("spring.datasource.url", source.getUrl(), "spring.datasource.username", source.getUsername(),
            "spring.datasource.password", source.getPassword());
    }
}
