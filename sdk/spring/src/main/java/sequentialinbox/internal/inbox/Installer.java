package sequentialinbox.internal.inbox;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.regex.Pattern;
import org.springframework.core.io.ClassPathResource;
import org.springframework.jdbc.core.StatementCallback;

/** Installs or upgrades the inbox (W27, W39). */
public final class Installer {
    /** Returns a row if the schema has this version or a newer one. Every role can read the catalog. */
    private static final String IS_CURRENT = """
        SELECT FROM pg_catalog.pg_namespace n
        LEFT JOIN pg_catalog.pg_extension e ON e.extnamespace = n.oid AND e.extname = 'sequential_inbox'
        LEFT JOIN pg_catalog.pg_proc p ON p.pronamespace = n.oid AND p.proname = 'inbox_version'
        WHERE n.nspname = ? AND string_to_array(?, '.')::integer[] <= string_to_array(
            substring(coalesce(e.extversion, pg_get_function_sqlbody(p.oid)) FROM '[0-9.]+'), '.')::integer[]""";
    private static final String SETTINGS = """
        SELECT set_config('inbox_install.schema', ?, true), set_config('inbox_install.keep_newer', 'on', true),
            set_config('inbox_install.by_client', 'on', true)""";
    /** Finds the version of inbox.sql, which is the first number in the file. */
    private static final Pattern VERSION = Pattern.compile("[0-9.]+");

    private static final int ATTEMPTS = 3;
    /**
     * The pause after an attempt that got no lock. Consumers have waited behind that attempt, and catch up in the
     * pause.
     */
    private static final long PAUSE_MILLIS = 5000;

    private Installer() {}

    public static void install(Database database) {
        for (int attempt = 1; ; attempt++) {
            try {
                installOnce(database);
                return;
            } catch (RuntimeException error) {
                if (attempt == ATTEMPTS || !Errors.hasSqlstate(error, "55P03", "40P01")) throw error;
                if (!Time.sleep(PAUSE_MILLIS)) {
                    Thread.currentThread().interrupt();
                    throw error;
                }
            }
        }
    }

    private static void installOnce(Database database) {
        var script = script();
        var version = VERSION.matcher(script).results().findFirst().orElseThrow().group();
        var jdbc = database.jdbc();
        database.transaction(session -> {
            if (!jdbc.queryForList(IS_CURRENT, database.schema(), version).isEmpty()) return null;
            session.limit(null);
            jdbc.queryForList(SETTINGS, database.schema());
            // With execute(String), an error would quote the whole file.
            return jdbc.execute((StatementCallback<Boolean>) statement -> statement.execute(script));
        });
    }

    private static String script() {
        try {
            return new ClassPathResource("/sequentialinbox/inbox.sql", Installer.class).getContentAsString(UTF_8);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
