package sequentialinbox.internal.kafka;

import static sequentialinbox.internal.inbox.Log.log;

import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import sequentialinbox.internal.consumer.Listeners;
import sequentialinbox.internal.inbox.OffsetCalls;

/**
 * What one listener's thread has read without a break, and which of the inbox's consumers it has passed records to. A
 * container does not know those consumers, so their starts are counted only when the listener calls them.
 */
final class Reading {
    /** One of the inbox's consumers. Its notes stand for its inbox. */
    record Reader(OffsetNotes notes, String consumer) {}

    /** A consumer's start in a partition. */
    static final class Progress {
        final OffsetCalls.Start start;
        /** Whether the next records are stored, because one of them may be crashing the process. */
        volatile boolean isSuspect;

        Progress(OffsetCalls.Start start) {
            this.start = start;
        }
    }

    private static final class Partition {
        final Map<Reader, Progress> readers = new ConcurrentHashMap<>();
        volatile long lastOffset;
    }

    private final String group;
    private final Map<String, Partition> partitions = new ConcurrentHashMap<>();
    private volatile Listeners.Stop stop;

    Reading(String group) {
        this.group = group;
    }

    String group() {
        return group;
    }

    /** After a seek backwards, or in a topic that was created again, the partition needs new starts. */
    void onRecords(String partition, long firstOffset, long lastOffset) {
        partitions.compute(partition, (_, old) -> old == null || firstOffset < old.lastOffset ? new Partition() : old)
            .lastOffset = lastOffset;
    }

    /** A partition that returns later needs new starts too. */
    void keepOnly(Set<String> assigned) {
        partitions.keySet().retainAll(assigned);
    }

    /** The result can be changed. It is empty if the partition has been revoked. */
    Map<Reader, Progress> readersOf(String partition) {
        var known = partitions.get(partition);
        return known == null ? new HashMap<>() : known.readers;
    }

    /** All records before this offset are finished. */
    void onFinished(String partition, long next) {
        readersOf(partition).keySet().forEach(it -> it.notes.add(it.consumer, partition, next));
    }

    /** Returns the error that stops the container. Nothing may be processed or committed from now on. */
    Listeners.Stop stop(String reason) {
        log.error("the listener stops: {}", reason);
        stop = new Listeners.Stop(reason, null);
        return stop;
    }

    boolean isStopped() {
        return stop != null;
    }

    void checkNotStopped() {
        if (stop != null) throw stop;
    }
}
