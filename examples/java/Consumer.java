import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.ArrayList;
import javax.sql.DataSource;

/** A consumer with JDBC. Pass a connection pool, which replaces dead connections. */
public record Consumer(DataSource pool, String name, Handler handler) {
    private static final String MESSAGE = "?, ?, ?, ?, type => ?, \"position\" => ?";
    private static final String TAKE = "SELECT inbox.inbox_take(" + MESSAGE + ")";
    private static final String FAIL = "SELECT inbox.inbox_record_failure(" + MESSAGE + ", error => ?, sqlstate => ?)";
    private static final String POLL = "SELECT * FROM inbox.inbox_poll(?, max_messages => 10)";

    public record Message(String id, String context, byte[] payload, String type, Long position) {}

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
            var sqlstate = error instanceof SQLException it ? it.getSQLState() : null;
            transaction(db ->
                call(db, FAIL, name, m.id, m.context, m.payload, m.type, m.position, error.toString(), sqlstate));
        }
    }

    /** Processes stored messages until none is due. Call it every second, also after an error. */
    public void drain() throws Exception {
        var due = new ArrayList<Message>();
        do {
            due.clear();
            transaction(db -> {
                try (var poll = prepare(db, POLL, name); var row = poll.executeQuery()) {
                    while (row.next()) {
                        due.add(new Message(row.getString("id"), row.getString("context"), row.getBytes("payload"),
                            row.getString("type"), row.getObject("position", Long.class)));
                    }
                }
            });
            for (var message : due) process(message);
        } while (!due.isEmpty());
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
        for (int i = 0; i < values.length; i++) {
            // PostgreSQL rejects text with a NUL character.
            statement.setObject(i + 1, values[i] instanceof String it ? it.replace('\0', '\ufffd') : values[i]);
        }
        return statement;
    }
}
