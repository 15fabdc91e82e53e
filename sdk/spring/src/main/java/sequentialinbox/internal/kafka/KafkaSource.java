package sequentialinbox.internal.kafka;

import static sequentialinbox.internal.inbox.Log.log;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.consumer.Source;
import sequentialinbox.internal.inbox.Advice;
import sequentialinbox.internal.inbox.Database;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.OffsetCalls;
import sequentialinbox.internal.inbox.OffsetCalls.Origin;
import sequentialinbox.internal.processing.HandlerTransaction;
import sequentialinbox.internal.processing.ListenerThreads;

/**
 * Checks the messages that Kafka's listeners pass to one inbox. It stops a listener at a record whose id the inbox has
 * forgotten, and has the records stored that may be crashing the process (F3). An ordinary message costs no statement.
 * Applications without Kafka load this class too.
 */
public final class KafkaSource implements Source {
    /** Fewer starts at one record are ordinary. */
    private static final int SUSPICIOUS_STARTS = 3;

    /** Counts as one start, however often this process begins at a record. */
    private final String process = UUID.randomUUID().toString();
    private final OffsetNotes notes;

    public KafkaSource(Database database) {
        notes = new OffsetNotes(database);
    }

    public void close() {
        notes.close();
    }

    @Override
    public Admitted admit(OffsetCalls calls, List<Delivery> deliveries, boolean mayStore) {
        var unchecked = new Admitted(deliveries, () -> {});
        // A handler's own messages are no records, even if they have the payload or the headers of one.
        if (HandlerTransaction.current().isPresent()) return unchecked;
        var messages = deliveries.stream().map(Delivery::message).toList();
        var found = Polls.inThisThread(messages);
        if (found == null && ListenerThreads.isKafkaListener()) {
            var inOther = OtherContainers.find(messages);
            return new Admitted(check(inOther, calls, deliveries, mayStore), () -> note(calls.consumer(), inOther.origins()));
        }
        if (found == null) found = Polls.inOtherThreads(messages);
        return found == null ? unchecked : new Admitted(check(found, calls, deliveries, mayStore), () -> {});
    }

    private void note(String consumer, List<Origin> finished) {
        finished.stream().filter(Objects::nonNull).forEach(it -> notes.add(consumer, it.partition(), it.offset() + 1));
    }

    private List<Delivery> check(Polls.Found found, OffsetCalls calls, List<Delivery> deliveries, boolean mayStore) {
        var reading = found.reading();
        reading.checkNotStopped();
        var reader = new Reading.Reader(notes, calls.consumer());
        start(found, reader, calls, mayStore);
        var checked = new ArrayList<>(deliveries);
        var oldOrigins = new ArrayList<Origin>();
        var oldMessages = new ArrayList<Message>();
        for (int i = 0; i < deliveries.size(); i++) {
            var origin = found.origins().get(i);
            var progress = origin == null ? null : reading.readersOf(origin.partition()).get(reader);
            if (progress == null) continue;
            // One new message is enough: if a later one crashes the process, the next start stores that one.
            if (progress.isSuspect) checked.set(i, deliveries.get(i).toBeStored(() -> progress.isSuspect = false));
            if (progress.start.mustCheck(origin)) {
                oldOrigins.add(origin);
                oldMessages.add(deliveries.get(i).message());
            }
        }
        var forgotten = oldOrigins.isEmpty() ? null : calls.checkReplay(oldOrigins, oldMessages);
        if (forgotten != null) throw reading.stop(forgotten);
        return checked;
    }

    /** Counts a start in each partition of which this is the consumer's first message. */
    private void start(Polls.Found found, Reading.Reader reader, OffsetCalls calls, boolean mayStore) {
        var reading = found.reading();
        var firsts = new LinkedHashMap<String, Origin>();
        for (var origin : found.origins()) {
            var isNew = origin != null && !reading.readersOf(origin.partition()).containsKey(reader);
            if (isNew) firsts.putIfAbsent(origin.partition(), origin);
        }
        if (firsts.isEmpty()) return;
        var starts = startOrStop(reading, calls, List.copyOf(firsts.values())).iterator();
        for (var first : firsts.values()) {
            var progress = new Reading.Progress(starts.next());
            progress.isSuspect = mayStore && progress.start.count() >= SUSPICIOUS_STARTS;
            reading.readersOf(first.partition()).put(reader, progress);
            if (!progress.isSuspect) continue;
            log.warn("{}: this is the third start at the record {}, so the next records are stored in case one crashes"
                + " the process", calls.consumer(), first.name());
        }
    }

    /**
     * The workers of this release can poll an older inbox, so they do not report it. If the listener kept repeating its
     * record, it would hold its partitions, which the older processes of a rolling deployment could read.
     */
    private List<OffsetCalls.Start> startOrStop(Reading reading, OffsetCalls calls, List<Origin> firsts) {
        try {
            return calls.startReading(reading.group(), process, firsts);
        } catch (RuntimeException error) {
            if (!Errors.hasSqlstate(error, "42883") || Errors.isOutage(error)) throw error;
            throw reading.stop("the inbox has no inbox_start_reading()" + Advice.about(error));
        }
    }
}
