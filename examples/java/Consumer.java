import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import javax.sql.DataSource;

/**
 * A consumer with plain JDBC. Pass a connection pool, which replaces dead connections.
 *
 * <p>It is not for Spring: JdbcTemplate and JPA would write on another connection, so a retry would double their effects.
 * Use the starter in sdk/spring instead.
 */
public record Consumer(DataSource pool, String name, Handler handler) {
    private static final String MESSAGE = "?, ?, ?, ?, type => ?, \"position\" => ?";
    private static final String TAKE = "SELECT inbox.inbox_take(" + MESSAGE + ")";
    private static final String FAIL = "SELECT inbox.inbox_record_failure(" + MESSAGE + ", error => ?, sqlstate => ?)";
    private static final String POLL = "SELECT * FROM inbox.inbox_poll(?, max_messages => 10)";
    private static final System.Logger LOG = System.getLogger(Consumer.class.getName());

    public record Message(String id, String context, byte[] payload, String type, Long position) {
        public Message {
            id = storable(id);
            context = storable(context);
            type = storable(type);
        }

        /** Writes text with a NUL or a lone surrogate in hexadecimal. A replacement would merge different ids. */
        private static String storable(String text) {
            if (text == null || text.indexOf(0) < 0 && UTF_8.newEncoder().canEncode(text)) return text;
            var hex = new StringBuilder("\\x");
            text.codePoints().forEach(it -> hex.append(it >= 0xd800 && it <= 0xdfff
                ? "ed%02x%02x".formatted(0x80 | it >> 6 & 0x3f, 0x80 | it & 0x3f)
                : HexFormat.of().formatHex(Character.toString(it).getBytes(UTF_8))));
            return hex.toString();
        }
    }

    public interface Handler {
        void handle(Connection db, Message message) throws Exception;
    }

    private interface Work {
        void run(Connection db) throws Exception;
    }

    /** Acknowledge the message if this returns. If it throws, repeat it before the next message. */
    public void process(Message m) throws Exception {
        try {
            transaction(db -> {
                if ((boolean) call(db, TAKE, name, m.id, m.context, m.payload, m.type, m.position)) {
                    handler.handle(db, m);
                    call(db, "SELECT inbox.inbox_done()");
                }
            });
        } catch (Exception error) {
            // The error's text can quote the payload. inbox_messages.last_error has it.
            LOG.log(Level.WARNING, "{0}: message {1} failed with {2}", name, m.id, error.getClass().getName());
            var sqlstate = error instanceof SQLException it ? it.getSQLState() : null;
            transaction(db ->
                call(db, FAIL, name, m.id, m.context, m.payload, m.type, m.position, report(error), sqlstate));
        }
    }

    /** Returns the stack trace with its causes. PostgreSQL rejects text with a NUL character. */
    private static String report(Exception error) {
        var trace = new StringWriter();
        error.printStackTrace(new PrintWriter(trace));
        return trace.toString().replace('\0', '\ufffd');
    }

    /** Processes stored messages until none is due. Call it every second, also after an error. */
    public void drain() throws Exception {
        while (true) {
            // A crash counts against each message that was polled "alone", so a process must never hold two of them.
            synchronized (Consumer.class) {
                var due = poll();
                if (due.isEmpty()) return;
                for (var message : due) process(message);
            }
        }
    }

    private List<Message> poll() throws Exception {
        var due = new ArrayList<Message>();
        transaction(db -> {
            try (var poll = prepare(db, POLL, name); var row = poll.executeQuery()) {
                while (row.next()) {
                    due.add(new Message(row.getString("id"), row.getString("context"), row.getBytes("payload"),
                        row.getString("type"), row.getObject("position", Long.class)));
                }
            }
        });
        return due;
    }

    private void transaction(Work work) throws Exception {
        try (var db = pool.getConnection()) {
            db.setAutoCommit(false);
            try {
                work.run(db);
                db.commit();
            } finally {
                if (!db.isClosed()) db.rollback(); // does nothing after a commit
            }
        }
    }

    private static Object call(Connection db, String sql, Object... values) throws SQLException {
        try (var statement = prepare(db, sql, values); var row = statement.executeQuery()) {
            row.next();
            return row.getObject(1);
        }
    }

    private static PreparedStatement prepare(Connection db, String sql, Object... values) throws SQLException {
        var statement = db.prepareStatement(sql);
        for (int i = 0; i < values.length; i++) statement.setObject(i + 1, values[i]);
        return statement;
    }
}
