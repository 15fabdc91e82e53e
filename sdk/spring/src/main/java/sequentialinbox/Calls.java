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
import org.springframework.jdbc.core.RowMapperResultSetExtractor;
import org.springframework.transaction.annotation.Isolation;
import sequentialinbox.Inbox.Message;

/**
 * The SQL calls of one consumer. All but the takes, done and putInTransaction have their own transaction.
 *
 * <p>The driver sends BEGIN together with the first statement, so a wait for a lock looks like a silent connection. A call
 * that may wait spends a round trip to tell them apart. A take and a put first try without it, and are cancelled well
 * before the deadline. Their caller then repeats them with {@code mayWait}, and the connection stays open.
 *
 * <p>A large call always spends that round trip. The deadline covers only reads, so a write to a vanished server would
 * block once the socket's send buffer is full, until TCP gives up.
 */
record Calls(Database database, String consumer, Inbox.Policy policy, Options options, Patience forCalls, Patience forPolls) {
    /**
     * @param flags which messages a take has given out
     * @param place the database of the take: a DataSource can route to several, and one id may run in each (W21)
     * @param lockTimeout the setting that a batch has replaced; null for a single message
     */
    record Taken(List<Boolean> flags, String place, String lockTimeout) {}

    private static final String CANCELLED = "57014";
    private static final String ISOLATION_IS_FIXED = "25001";
    private static final int FIRST_TRY_SECONDS = 5;
    /** Linux's initial send buffer. */
    private static final int LARGE_BYTES = 16 * 1024;
    private static final RowMapper<String> TEXT = (row, number) -> row.getString(1);
    private static final String PLACE = "concat_ws(' ', current_database(), inet_server_addr(), inet_server_port())";
    /** A poll does not wait for the synchronous standby, because a failover may lose a lease without harm (W18). */
    private static final String LOCAL_COMMIT = "SET LOCAL synchronous_commit = local; ";
    /** Frees a handler that waits, on a second connection, for a lock of its own batch (W36). */
    private static final String LIMIT_IDLE_TIME = """
        CASE WHEN current_setting('idle_in_transaction_session_timeout')::interval NOT BETWEEN '1ms' AND '2s'
            THEN set_config('idle_in_transaction_session_timeout', '2s', true) END""";

    Calls(Database database, String consumer, Inbox.Policy policy, Options options) {
        this(database, consumer, policy, options, new Patience(), new Patience());
    }

    /** Whether we have cancelled a first try. An earlier cancellation is a DBA's, and the call must not wait again. */
    static boolean hasUsedUpFirstTry(Throwable error, long startedAt) {
        return Errors.hasSqlstate(error, CANCELLED) && Time.since(startedAt) >= FIRST_TRY_SECONDS * 1000L;
    }

    static boolean isLarge(List<Delivery> deliveries) {
        return deliveries.stream().mapToLong(Delivery::size).sum() > LARGE_BYTES;
    }

    Taken take(Session session, Delivery delivery, boolean mayWait) {
        if (mayWait) allowWaiting(session, setIsolation());
        var call = call("inbox_take", delivery, "");
        RowMapper<Taken> taken = (row, number) -> new Taken(List.of(row.getBoolean(1)), row.getString(2), null);
        var rows = query(setIsolation() + call.sql + ", " + PLACE, !mayWait, taken, call.values);
        forCalls.onSuccess();
        return rows.get(0);
    }

    /** Batches that write the same rows deadlock, so one fails instead of waiting (W36). CASE sets the limit first. */
    Taken takeBatch(List<Delivery> deliveries) {
        if (isLarge(deliveries)) ping(setIsolation());
        var sql = setIsolation() + "SELECT CASE WHEN set_config('lock_timeout', '20ms', true) IS NOT NULL THEN "
            + database.qualified("inbox_take_batch")
            + "(?, ?::text[], ?::text[], ?::bytea[], ?::text[], ?::bigint[], ?::bytea[], ?::jsonb[]) END, "
            + PLACE + ", usual, " + LIMIT_IDLE_TIME + " FROM current_setting('lock_timeout') usual";
        RowMapper<Taken> taken = (row, number) ->
            new Taken(List.of((Boolean[]) row.getArray(1).getArray()), row.getString(2), row.getString(3));
        var all = deliveries.stream().map(Delivery::message).toList();
        var hasContent = !deliveries.get(0).isPolled();
        return query(sql, false, taken,
            consumer,
            all.stream().map(Message::id).toArray(String[]::new),
            optional(all, Message::context, String[]::new),
            hasContent ? all.stream().map(Message::payload).toArray(byte[][]::new) : null,
            optional(all, Message::type, String[]::new),
            optional(all, Message::position, Long[]::new),
            hasContent ? optional(all, Message::key, byte[][]::new) : null,
            hasContent ? optional(all, Message::headers, String[]::new) : null).get(0);
    }

    /** SET statements before the query share its round trip. */
    private <T> List<T> query(String sql, boolean isFirstTry, RowMapper<T> mapper, Object... values) {
        PreparedStatementCallback<List<T>> query = statement -> {
            new ArgumentPreparedStatementSetter(values).setValues(statement);
            if (isFirstTry) statement.setQueryTimeout(FIRST_TRY_SECONDS);
            var hasRows = statement.execute();
            while (!hasRows) hasRows = statement.getMoreResults();
            return new RowMapperResultSetExtractor<>(mapper).extractData(statement.getResultSet());
        };
        return database.jdbc().execute(sql, query);
    }

    /** The SET travels with the first statement. Spring would need three round trips, and would change the whole session. */
    private String setIsolation() {
        var level = options.isolation();
        return level == Isolation.DEFAULT ? "" : "SET TRANSACTION ISOLATION LEVEL " + level.name().replace('_', ' ') + "; ";
    }

    /** Returns null if no message has the field, which spares the server an array. */
    private static <T> T[] optional(List<Message> messages, Function<Message, T> field, IntFunction<T[]> newArray) {
        var values = messages.stream().map(field).toArray(newArray);
        return Arrays.stream(values).allMatch(Objects::isNull) ? null : values;
    }

    /** The COMMIT runs the handlers' deferred triggers, so they get its deadline, and the usual lock_timeout. */
    void done(Session session, Taken taken) {
        session.limit(Session.DEADLINE);
        var sql = "SELECT " + database.qualified("inbox_done") + "()";
        if (taken.lockTimeout == null) {
            query(sql, false, TEXT);
        } else {
            query(sql + ", set_config('lock_timeout', ?, true)", false, TEXT, taken.lockTimeout);
        }
        session.expectCommit(policy.lease());
    }

    void put(Delivery delivery, boolean mayWait) {
        run(call("inbox_put", delivery, ""), "", mayWait);
    }

    void putInTransaction(Delivery delivery) {
        var call = call("inbox_put", delivery, "");
        database.jdbc().queryForObject(call.sql, String.class, call.values);
    }

    String recordFailure(Delivery delivery, String error, String sqlstate, int maxAttempts) {
        var options = ", error => ?, sqlstate => ?, max_attempts => ?, backoff => ?::interval";
        var call = call("inbox_record_failure", delivery, options, error, sqlstate, maxAttempts, policy.backoff().toString());
        return atReadCommitted(prelude -> run(call, prelude, true));
    }

    String postpone(Delivery delivery, Duration delay) {
        var call = call("inbox_postpone", delivery, ", delay => ?::interval", delay.toString());
        return atReadCommitted(prelude -> run(call, prelude, true));
    }

    /** Returns whether it has ended the lease of the whole run. Another process may be running the message (W26). */
    boolean giveBack(Delivery delivery) {
        var call = call("inbox_postpone", delivery, ", delay => '0'");
        var sql = LOCAL_COMMIT + "SET LOCAL lock_timeout = '250ms'; " + call.sql;
        return atReadCommitted(prelude -> database.transaction(session -> query(prelude + sql, false, TEXT, call.values)))
            .contains("retry");
    }

    /**
     * Passes the transaction its first statement. At the role's or the pool's default level, recording a conflict could
     * fail with another conflict. That level must stay if the application begins each transaction with a query of its own.
     */
    private static <T> T atReadCommitted(Function<String, T> transaction) {
        try {
            return transaction.apply("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; ");
        } catch (RuntimeException error) {
            if (!Errors.hasSqlstate(error, ISOLATION_IS_FIXED)) throw error;
            return transaction.apply("");
        }
    }

    List<Delivery> poll(int count, int perContext) {
        var sql = LOCAL_COMMIT + "SELECT id, context, payload, type, \"position\", message_key, headers, attempts, alone FROM "
            + database.qualified("inbox_poll") + "(?, ?, ?::interval, ?, ?::interval, max_per_context => ?)";
        RowMapper<Delivery> delivery = (row, number) -> new Delivery(
            new Message(row.getString("id"), row.getString("context"), row.getBytes("payload"), row.getString("type"),
                row.getObject("position", Long.class), row.getBytes("message_key"), row.getString("headers"),
                row.getInt("attempts")),
            true, row.getBoolean("alone"));
        return database.transaction(session -> {
            session.allow(forPolls.start(policy.lease()));
            var due = query(sql, false, delivery, consumer, count, policy.lease().toString(), policy.maxAttempts(),
                policy.backoff().toString(), perContext);
            forPolls.onSuccess();
            return due;
        });
    }

    private String run(Call call, String prelude, boolean mayWait) {
        return database.replicatedTransaction(session -> {
            if (mayWait) allowWaiting(session, prelude);
            var result = query(prelude + call.sql, !mayWait, TEXT, call.values).get(0);
            forCalls.onSuccess();
            session.expectCommit(policy.lease());
            return result;
        });
    }

    private void allowWaiting(Session session, String prelude) {
        ping(prelude);
        session.allow(forCalls.start(policy.lease()));
    }

    private void ping(String prelude) {
        database.jdbc().execute(prelude + "SELECT");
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
