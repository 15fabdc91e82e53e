package sequentialinbox.internal.inbox;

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
import sequentialinbox.Inbox.Policy;

/**
 * The SQL calls of one consumer. {@code take}, {@code takeBatch}, {@code done} and {@code putInTransaction} run in the
 * current transaction, and each other call has a transaction of its own.
 *
 * <p>Each statement has a deadline, which detects a dead connection (W28). The driver sends BEGIN together with the
 * first statement, so if that statement waits for a lock, the connection looks just as silent as a dead one. A call
 * with {@code mayWait} therefore first checks the connection with a round trip, and then gets a longer deadline. To
 * save that round trip, a take or a put begins with a <em>first try</em> without it, which is cancelled after 5
 * seconds, well before the deadline would close the connection. The caller then repeats the call with {@code mayWait}.
 *
 * <p>A call that sends much data always checks the connection first. The deadline covers only reads, so a write to a
 * server that has vanished would fill the socket's send buffer, and then block until TCP gives up.
 */
public record Calls(Database database, String consumer, Policy policy, Options options, Patience forCalls, Patience forPolls) {
    /**
     * The result of inbox_take or inbox_take_batch.
     *
     * @param flags for each message, whether its handler must run now
     * @param place the name and address of the database. A DataSource can route to several databases, and messages with
     *     the same id may then run in each of them at once (W21)
     * @param lockTimeout the session's usual lock_timeout, which a batch has replaced; null for a single message
     */
    public record Taken(List<Boolean> flags, String place, String lockTimeout) {}

    private static final String CANCELLED = "57014";
    /** Without a timeout, a handler may run for so many leases, but at least for {@link #SHORTEST_LIMIT}. */
    private static final int LEASES_OF_LIMIT = 10;
    private static final Duration SHORTEST_LIMIT = Duration.ofMinutes(5);
    private static final int FIRST_TRY_SECONDS = 5;
    /** The initial size of a socket's send buffer on Linux. Writing more than this can block. */
    private static final int LARGE_BYTES = 16 * 1024;
    private static final RowMapper<String> TEXT = (row, _) -> row.getString(1);
    private static final String PLACE = "concat_ws(' ', current_database(), inet_server_addr(), inet_server_port())";
    /** A poll does not wait for the synchronous standby, because a failover may lose a lease without harm (W18). */
    static final String LOCAL_COMMIT = "SET LOCAL synchronous_commit = local; ";
    /**
     * Ends a batch's transaction after 2 idle seconds, unless the session has a shorter limit. That frees a handler
     * which waits, on a second connection, for a lock that its own batch holds (W36).
     */
    private static final String LIMIT_IDLE_TIME = """
        CASE WHEN current_setting('idle_in_transaction_session_timeout')::interval NOT BETWEEN '1ms' AND '2s'
            THEN set_config('idle_in_transaction_session_timeout', '2s', true) END""";

    public Calls(Database database, String consumer, Policy policy, Options options) {
        this(database, consumer, policy, options, new Patience(), new Patience());
    }

    public Calls at(Isolation isolation) {
        var changed = new Options(options.batchSize(), isolation, options.pollInterval(), options.shutdownTimeout());
        return new Calls(database, consumer, policy, changed, forCalls, forPolls);
    }

    /** For how long a handler may run. */
    public Duration handlerLimit() {
        if (policy.timeout() != null) return policy.timeout();
        var leases = policy.lease().multipliedBy(LEASES_OF_LIMIT);
        return leases.compareTo(SHORTEST_LIMIT) > 0 ? leases : SHORTEST_LIMIT;
    }

    /**
     * Whether the error is the cancellation of a first try that has run out of time. A cancellation that comes earlier
     * is an administrator's, and the call must then not be repeated with a longer wait.
     */
    public static boolean hasUsedUpFirstTry(Throwable error, long startedAt) {
        return Errors.hasSqlstate(error, CANCELLED) && Time.since(startedAt) >= FIRST_TRY_SECONDS * 1000L;
    }

    public static boolean isLarge(List<Delivery> deliveries) {
        return deliveries.stream().mapToLong(Delivery::size).sum() > LARGE_BYTES;
    }

    public Taken take(Session session, Delivery delivery, boolean mayWait) {
        if (mayWait) allowWaiting(session, setIsolation());
        var call = call("inbox_take", delivery, "");
        RowMapper<Taken> taken = (row, _) -> new Taken(List.of(row.getBoolean(1)), row.getString(2), null);
        var rows = query(setIsolation() + call.sql + ", " + PLACE, !mayWait, taken, call.values);
        forCalls.onSuccess();
        return rows.getFirst();
    }

    /**
     * Two batches that write the same rows can deadlock, so a short lock_timeout makes one of them fail instead of
     * waiting (W36). The CASE makes sure that the timeout is set before inbox_take_batch runs.
     */
    public Taken takeBatch(List<Delivery> deliveries) {
        if (isLarge(deliveries)) ping(setIsolation());
        var sql = setIsolation() + "SELECT CASE WHEN set_config('lock_timeout', '20ms', true) IS NOT NULL THEN "
            + database.qualified("inbox_take_batch")
            + "(?, ?::text[], ?::text[], ?::bytea[], ?::text[], ?::bigint[], ?::bytea[], ?::jsonb[]) END, "
            + PLACE + ", usual, " + LIMIT_IDLE_TIME + " FROM current_setting('lock_timeout') usual";
        RowMapper<Taken> taken = (row, _) ->
            new Taken(List.of((Boolean[]) row.getArray(1).getArray()), row.getString(2), row.getString(3));
        var all = deliveries.stream().map(Delivery::message).toList();
        var hasContent = !deliveries.getFirst().isPolled();
        return query(sql, false, taken,
            consumer,
            all.stream().map(Message::id).toArray(String[]::new),
            optional(all, Message::context, String[]::new),
            hasContent ? all.stream().map(Message::payload).toArray(byte[][]::new) : null,
            optional(all, Message::type, String[]::new),
            optional(all, Message::position, Long[]::new),
            hasContent ? optional(all, Message::key, byte[][]::new) : null,
            hasContent ? optional(all, Message::headers, String[]::new) : null).getFirst();
    }

    /**
     * Returns the rows of a query. The SQL can begin with SET statements, which then need no round trip of their own.
     */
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

    /**
     * Returns the SET statement for the consumer's isolation level, which is sent with the transaction's first
     * statement. Spring's own way to set the level would need three round trips, and would change the whole session.
     */
    private String setIsolation() {
        var level = options.isolation();
        return level == Isolation.DEFAULT ? "" : "SET TRANSACTION ISOLATION LEVEL " + level.name().replace('_', ' ') + "; ";
    }

    /** Returns one field of all messages, or null if no message has it, which spares the server an array of nulls. */
    private static <T> T[] optional(List<Message> messages, Function<Message, T> field, IntFunction<T[]> newArray) {
        var values = messages.stream().map(field).toArray(newArray);
        return Arrays.stream(values).allMatch(Objects::isNull) ? null : values;
    }

    /**
     * Calls inbox_done(), and prepares the COMMIT. A batch gets the session's usual lock_timeout back here, because the
     * COMMIT runs the handlers' deferred triggers, which must not fail at the batch's short one.
     */
    public void done(Session session, Taken taken) {
        session.limit(Session.DEADLINE);
        var sql = "SELECT " + database.qualified("inbox_done") + "()";
        if (taken.lockTimeout == null) {
            query(sql, false, TEXT);
        } else {
            query(sql + ", set_config('lock_timeout', ?, true)", false, TEXT, taken.lockTimeout);
        }
        session.expectCommit(policy.lease());
    }

    /** Returns whether the message is new. */
    public boolean put(Delivery delivery, boolean mayWait) {
        return run(call("inbox_put", delivery, ""), "", mayWait, (row, _) -> row.getBoolean(1));
    }

    public void putInTransaction(Delivery delivery) {
        var call = call("inbox_put", delivery, "");
        database.jdbc().queryForObject(call.sql, String.class, call.values);
    }

    public String recordFailure(Delivery delivery, String error, String sqlstate, int maxAttempts) {
        var options = ", error => ?, sqlstate => ?, max_attempts => ?, backoff => ?::interval";
        var call = call("inbox_record_failure", delivery, options, error, sqlstate, maxAttempts, policy.backoff().toString());
        return atReadCommitted(prelude -> run(call, prelude, true, TEXT));
    }

    public String postpone(Delivery delivery, Duration delay) {
        var call = call("inbox_postpone", delivery, ", delay => ?::interval", delay.toString());
        return atReadCommitted(prelude -> run(call, prelude, true, TEXT));
    }

    /**
     * Ends the lease of a polled message without using an attempt. Returns whether that has happened, in which case the
     * lease has also ended for the later messages of its context from the same poll. It waits only briefly for the
     * message's lock, because another process may be running the message (W26).
     */
    public boolean giveBack(Delivery delivery) {
        var call = call("inbox_postpone", delivery, ", delay => '0'");
        var sql = LOCAL_COMMIT + "SET LOCAL lock_timeout = '250ms'; " + call.sql;
        return atReadCommitted(prelude -> database.transaction(_ -> query(prelude + sql, false, TEXT, call.values)))
            .contains("retry");
    }

    /**
     * Runs a transaction at READ COMMITTED: the function gets a SET statement, which it must send first. At a stricter
     * default level of the role or the pool, recording a conflict could fail with another conflict. If the
     * application's DataSource begins each transaction with a query, the level can no longer be set, so the function is
     * called again without the SET.
     */
    static <T> T atReadCommitted(Function<String, T> transaction) {
        try {
            return transaction.apply("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; ");
        } catch (RuntimeException error) {
            if (!Errors.hasSqlstate(error, Errors.ISOLATION_IS_FIXED)) throw error;
            return transaction.apply("");
        }
    }

    public List<Delivery> poll(int count, int perContext) {
        var sql = LOCAL_COMMIT + "SELECT id, context, payload, type, \"position\", message_key, headers, attempts, alone FROM "
            + database.qualified("inbox_poll") + "(?, ?, ?::interval, ?, ?::interval, max_per_context => ?)";
        RowMapper<Delivery> delivery = (row, _) -> new Delivery(
            new Message(row.getString("id"), row.getString("context"), row.getBytes("payload"), row.getString("type"),
                row.getObject("position", Long.class), row.getBytes("message_key"), row.getString("headers"),
                row.getInt("attempts")),
            true, row.getBoolean("alone"), null);
        return database.transaction(session -> {
            session.allow(forPolls.start(policy.lease()));
            var due = query(sql, false, delivery, consumer, count, policy.lease().toString(), policy.maxAttempts(),
                policy.backoff().toString(), perContext);
            forPolls.onSuccess();
            return due;
        });
    }

    private <T> T run(Call call, String prelude, boolean mayWait, RowMapper<T> mapper) {
        return database.replicatedTransaction(session -> {
            if (mayWait) allowWaiting(session, prelude);
            var result = query(prelude + call.sql, !mayWait, mapper, call.values).getFirst();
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
