package sequentialinbox.internal.kafka;

import static java.util.concurrent.TimeUnit.SECONDS;
import static sequentialinbox.internal.inbox.Log.log;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import sequentialinbox.internal.inbox.Database;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.OffsetCalls;
import sequentialinbox.internal.inbox.Threads;

/** Notes in the background how far the consumers have read, so that no listener waits for it. */
final class OffsetNotes {
    private static final long INTERVAL_SECONDS = 5;
    private static final long SECONDS_AT_CLOSE = 2;

    private final Database database;
    /** Keeps an earlier write from overtaking a later one. */
    private final Object writing = new Object();
    /** For each consumer and partition, the next offset, until it is noted. This object's lock guards all that follows. */
    private Map<String, Map<String, Long>> due = new HashMap<>();
    private boolean isScheduled;
    private boolean isClosed;

    OffsetNotes(Database database) {
        this.database = database;
    }

    /** The consumer has finished all records of the partition before this offset. */
    synchronized void add(String consumer, String partition, long next) {
        due.computeIfAbsent(consumer, _ -> new HashMap<>()).put(partition, next);
        schedule();
    }

    /** Writes the last notes. Call it after the listeners have stopped. */
    void close() {
        synchronized (this) {
            isClosed = true;
            if (!isScheduled) return;
        }
        CompletableFuture.runAsync(this::write, Threads.POOL).completeOnTimeout(null, SECONDS_AT_CLOSE, SECONDS).join();
    }

    private synchronized void schedule() {
        if (isScheduled || isClosed || due.isEmpty()) return;
        isScheduled = true;
        CompletableFuture.delayedExecutor(INTERVAL_SECONDS, SECONDS, Threads.POOL).execute(this::writeOnTime);
    }

    private void writeOnTime() {
        synchronized (this) {
            if (isClosed) return;
        }
        write();
        synchronized (this) {
            isScheduled = false;
            schedule();
        }
    }

    private void write() {
        synchronized (writing) {
            takeDue().forEach((consumer, offsets) -> {
                var records = offsets.entrySet().stream().map(it -> it.getKey() + "@" + it.getValue()).toList();
                try {
                    new OffsetCalls(database, consumer, false).noteOffsets(records);
                } catch (RuntimeException error) {
                    log.debug("{}: cannot note the offsets: {}", consumer, Errors.describe(error));
                    putBack(consumer, offsets);
                }
            });
        }
    }

    private synchronized Map<String, Map<String, Long>> takeDue() {
        var taken = due;
        due = new HashMap<>();
        return taken;
    }

    private synchronized void putBack(String consumer, Map<String, Long> offsets) {
        offsets.forEach(due.computeIfAbsent(consumer, _ -> new HashMap<>())::putIfAbsent);
    }
}
