package sequentialinbox;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import sequentialinbox.Inbox.Message;

/** The SQL calls of one consumer. All but take and done have their own transaction. */
record Calls(Database database, String consumer, Inbox.Policy policy) {
    boolean take(Delivery delivery) {
        return (boolean) call("inbox_take", delivery, "");
    }

    void done() {
        database.jdbc().queryForList("SELECT " + database.function("inbox_done") + "()");
    }

    void put(Delivery delivery) {
        database.transaction(() -> call("inbox_put", delivery, ""));
    }

    String recordFailure(Delivery delivery, String error, String sqlstate, int maxAttempts) {
        return (String) database.transaction(() -> call("inbox_record_failure", delivery,
            ", error => ?, sqlstate => ?, max_attempts => ?, backoff => ?::interval",
            error, sqlstate, maxAttempts, policy.backoff().toString()));
    }

    String postpone(Delivery delivery, Duration delay) {
        return (String) database.transaction(
            () -> call("inbox_postpone", delivery, ", delay => ?::interval", delay.toString()));
    }

    /** Leases one message of each context, so that none waits for a slow handler. */
    List<Delivery> poll(int count) {
        var sql = "SELECT id, context, payload, type, \"position\", message_key, headers, attempts, alone FROM "
            + database.function("inbox_poll") + "(?, ?, ?::interval, ?, ?::interval, max_per_context => 1)";
        return database.transaction(() -> database.jdbc().query(sql, (row, number) -> {
            var message = new Message(row.getString("id"), row.getString("context"), row.getBytes("payload"),
                row.getString("type"), row.getObject("position", Long.class), row.getBytes("message_key"),
                row.getString("headers"), row.getInt("attempts"));
            return new Delivery(message, true, row.getBoolean("alone"));
        }, consumer, count, policy.lease().toString(), policy.maxAttempts(), policy.backoff().toString()));
    }

    private Object call(String function, Delivery delivery, String more, Object... moreValues) {
        var m = delivery.message();
        var sql = "SELECT " + database.function(function) + "(?, ?, ?, type => ?, \"position\" => ?";
        var values = new ArrayList<Object>();
        Collections.addAll(values, consumer, m.id(), m.context(), m.type(), m.position());
        if (!delivery.isPolled()) {
            sql += ", payload => ?, message_key => ?, headers => ?::jsonb";
            Collections.addAll(values, m.payload(), m.key(), m.headers());
        }
        Collections.addAll(values, moreValues);
        return database.jdbc().queryForObject(sql + more + ")", Object.class, values.toArray());
    }
}
