package sequentialinbox;

import java.sql.PreparedStatement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.function.Function;
import java.util.function.IntFunction;
import org.springframework.jdbc.core.ArgumentPreparedStatementSetter;
import org.springframework.jdbc.core.PreparedStatementCallback;
import org.springframework.jdbc.core.RowMapper;
import org.springframework.transaction.annotation.Isolation;
import sequentialinbox.Inbox.Message;

/** The SQL calls of one consumer. All but the takes, done and putInTransaction have their own transaction. */
record Calls(Database database, String consumer, Inbox.Policy policy, Options options) {
    /** Which messages a take has given out, and in which database, since a DataSource can route to several (W21). */
    record Taken(List<Boolean> flags, String place) {}

    /** The most that one call takes or polls. */
    static final int MAX_MESSAGES = 10_000;

    private static final String PLACE = "concat_ws(' ', current_database(), inet_server_addr(), inet_server_port())";

    Taken take(Session session, Delivery delivery) {
        if (database.wasSilentLately()) allowWaiting(session, delivery, setIsolation());
        var call = call("inbox_take", delivery, "");
        return take(call.sql, (row, number) -> List.of(row.getBoolean(1)), call.values);
    }

    /** Batches that write the same rows deadlock, so one fails instead of waiting (W36). CASE sets the limit first. */
    Taken takeBatch(List<Delivery> deliveries) {
        var sql = "SELECT CASE WHEN set_config('lock_timeout', '20ms', true) IS NOT NULL THEN "
            + database.qualified("inbox_take_batch")
            + "(?, ?::text[], ?::text[], ?::bytea[], ?::text[], ?::bigint[], ?::bytea[], ?::jsonb[]) END";
        var all = deliveries.stream().map(Delivery::message).toList();
        var hasContent = !deliveries.get(0).isPolled();
        return take(sql, (row, number) -> List.of((Boolean[]) row.getArray(1).getArray()),
            consumer,
            all.stream().map(Message::id).toArray(String[]::new),
            optional(all, Message::context, String[]::new),
            hasContent ? all.stream().map(Message::payload).toArray(byte[][]::new) : null,
            optional(all, Message::type, String[]::new),
            optional(all, Message::position, Long[]::new),
            hasContent ? optional(all, Message::key, byte[][]::new) : null,
            hasContent ? optional(all, Message::headers, String[]::new) : null);
    }

    private Taken take(String sql, RowMapper<List<Boolean>> flags, Object... values) {
        PreparedStatementCallback<Taken> take = statement -> {
            new ArgumentPreparedStatementSetter(values).setValues(statement);
            if (!statement.execute()) statement.getMoreResults();
            try (var row = statement.getResultSet()) {
                row.next();
                return new Taken(flags.mapRow(row, 0), row.getString(2));
            }
        };
        return database.jdbc().execute(setIsolation() + sql + ", " + PLACE, take);
    }

    /** It travels with the first statement. Spring would need three round trips, and would change the whole session. */
    private String setIsolation() {
        var level = options.isolation();
        return level == Isolation.DEFAULT ? "" : "SET TRANSACTION ISOLATION LEVEL " + level.name().replace('_', ' ') + "; ";
    }

    /** Returns null if no message has the field, which spares the server an array. */
    private static <T> T[] optional(List<Message> messages, Function<Message, T> field, IntFunction<T[]> newArray) {
        var values = messages.stream().map(field).toArray(newArray);
        return Arrays.stream(values).allMatch(Objects::isNull) ? null : values;
    }

    /** Also sets the deadline of the COMMIT, which runs the handler's deferred triggers. */
    void done(Session session, Delivery delivery) {
        session.limit(Session.DEADLINE);
        PreparedStatementCallback<Boolean> execute = PreparedStatement::execute;
        database.jdbc().execute("SELECT " + database.qualified("inbox_done") + "()", execute);
        session.limit(longestWait(delivery));
    }

    void put(Delivery delivery) {
        run(call("inbox_put", delivery, ""), delivery, database.wasSilentLately());
    }

    void putInTransaction(Delivery delivery) {
        var call = call("inbox_put", delivery, "");
        database.jdbc().queryForObject(call.sql, String.class, call.values);
    }

    String recordFailure(Delivery delivery, String error, String sqlstate, int maxAttempts) {
        var options = ", error => ?, sqlstate => ?, max_attempts => ?, backoff => ?::interval";
        return run(call("inbox_record_failure", delivery, options, error, sqlstate, maxAttempts,
            policy.backoff().toString()), delivery, true);
    }

    String postpone(Delivery delivery, Duration delay) {
        return run(call("inbox_postpone", delivery, ", delay => ?::interval", delay.toString()), delivery, true);
    }

    /** Returns whether it has ended the lease, and with it that of the context. */
    boolean giveBack(Delivery delivery, boolean mayWait) {
        var call = call("inbox_postpone", delivery, ", delay => '0'");
        return database.transaction(session -> {
            if (!mayWait) database.jdbc().execute("SET LOCAL lock_timeout = '200ms'");
            return "retry".equals(database.jdbc().queryForObject(call.sql, String.class, call.values));
        });
    }

    List<Delivery> poll(int count, int perContext) {
        var sql = "SELECT id, context, payload, type, \"position\", message_key, headers, attempts, alone FROM "
            + database.qualified("inbox_poll") + "(?, ?, ?::interval, ?, ?::interval, max_per_context => ?)";
        return database.transaction(session -> database.jdbc().query(sql, (row, number) -> {
            var message = new Message(row.getString("id"), row.getString("context"), row.getBytes("payload"),
                row.getString("type"), row.getObject("position", Long.class), row.getBytes("message_key"),
                row.getString("headers"), row.getInt("attempts"));
            return new Delivery(message, true, row.getBoolean("alone"));
        }, consumer, count, policy.lease().toString(), policy.maxAttempts(), policy.backoff().toString(), perContext));
    }

    private String run(Call call, Delivery delivery, boolean mayWait) {
        return database.transaction(session -> {
            if (mayWait) allowWaiting(session, delivery, "");
            return database.jdbc().queryForObject(call.sql, String.class, call.values);
        });
    }

    /**
     * Lets the next statement wait for another handler's locks. The driver sends BEGIN together with the first statement,
     * so it takes a round trip to see that the connection is not silent.
     *
     * <p>A take and a put save that round trip, and keep the short deadline, until some deadline has passed. The one that
     * has missed it is then repeated.
     */
    private void allowWaiting(Session session, Delivery delivery, String prelude) {
        database.jdbc().execute(prelude + "SELECT");
        session.limit(longestWait(delivery));
    }

    private Duration longestWait(Delivery delivery) {
        return delivery.isPolled() ? policy.lease().plus(Session.DEADLINE) : null;
    }

    private record Call(String sql, Object[] values) {}

    private Call call(String function, Delivery delivery, String more, Object... moreValues) {
        var m = delivery.message();
        var sql = "SELECT " + database.qualified(function) + "(?, ?, ?, type => ?, \"position\" => ?";
        var values = new ArrayList<Object>();
        Collections.addAll(values, consumer, m.id(), m.context(), m.type(), m.position());
        if (!delivery.isPolled()) {
            sql += ", payload => ?, message_key => ?, headers => ?::jsonb";
            Collections.addAll(values, m.payload(), m.key(), m.headers());
        }
        Collections.addAll(values, moreValues);
        return new Call(sql + more + ")", values.toArray());
    }
}
