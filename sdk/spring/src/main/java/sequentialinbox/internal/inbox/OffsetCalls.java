package sequentialinbox.internal.inbox;

import java.util.List;
import java.util.function.Function;
import java.util.function.Supplier;
import sequentialinbox.Inbox.Message;

/**
 * The SQL calls with which a consumer remembers how far it has read Kafka's partitions. All are safe to repeat.
 *
 * @param joinsCaller whether they run in the current transaction, and not in one of their own
 */
public record OffsetCalls(Database database, String consumer, boolean joinsCaller) {
    /**
     * Where a message is in Kafka.
     *
     * @param partition with its topic, as in "orders-3"
     * @param timestamp in milliseconds since 1970, or 0 if the record has none
     */
    public record Origin(String partition, long offset, long timestamp) {
        /** As in the header kafka_record. */
        public String name() {
            return partition + "@" + offset;
        }
    }

    /** How many processes have begun to read at a record, and which records of its partition may have been forgotten. */
    public record Start(int count, long checkBelow, long checkBefore) {
        public boolean mustCheck(Origin origin) {
            return origin.offset < checkBelow && origin.timestamp < checkBefore;
        }
    }

    /** Returns one start for each record. */
    public List<Start> startReading(String group, String reader, List<Origin> firsts) {
        var sql = "SELECT starts, check_below, check_before FROM " + database.qualified("inbox_start_reading")
            + "(?, ?, ?, ?::text[], ?::bigint[])";
        return run(() -> database.jdbc().query(sql, (row, _) -> new Start(row.getInt(1), row.getLong(2), row.getLong(3)),
            consumer, group, reader, texts(firsts, Origin::name), timestamps(firsts)));
    }

    /** Returns the text of an error if the consumer has forgotten one of these messages, and otherwise null. */
    public String checkReplay(List<Origin> origins, List<Message> messages) {
        var sql = "SELECT " + database.qualified("inbox_check_replay")
            + "(?, ?::text[], ?::bigint[], ?::text[], ?::text[], ?::text[])";
        return run(() -> database.jdbc().queryForObject(sql, String.class,
            consumer, texts(origins, Origin::name), timestamps(origins), texts(messages, Message::id),
            texts(messages, Message::context), texts(messages, Message::type)));
    }

    /** Notes that all records before these, which are named like "orders-3@17", are finished. */
    public void noteOffsets(List<String> nextRecords) {
        var sql = "SELECT " + database.qualified("inbox_note_offsets") + "(?, ?::text[])";
        var _ = run(() -> database.jdbc().queryForList(sql, consumer, nextRecords.toArray(String[]::new)));
    }

    /** It does not wait for the synchronous standby, because a failover may lose a count or a note without harm. */
    private <T> T run(Supplier<T> call) {
        if (joinsCaller) return call.get();
        return Calls.atReadCommitted(prelude -> database.transaction(_ -> {
            database.jdbc().execute(prelude + Calls.LOCAL_COMMIT);
            return call.get();
        }));
    }

    private static <T> String[] texts(List<T> all, Function<T, String> field) {
        return all.stream().map(field).toArray(String[]::new);
    }

    private static long[] timestamps(List<Origin> origins) {
        return origins.stream().mapToLong(Origin::timestamp).toArray();
    }
}
