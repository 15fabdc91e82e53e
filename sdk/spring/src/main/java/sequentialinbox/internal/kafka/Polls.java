package sequentialinbox.internal.kafka;

import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.inbox.OffsetCalls.Origin;

/**
 * The records that the listeners of the starter's containers are working on. A message has no field for its record, so
 * this finds it by the array of its payload, or by its header kafka_record. That also works if the listener calls the inbox
 * in another thread.
 */
final class Polls {
    /** The keys of the origins are each record's name, and the array of its value, which equals only itself. */
    private record Poll(Reading reading, Map<Object, Origin> origins, Origin current) {
        Origin find(Message message) {
            var byPayload = origins.get(message.payload());
            return byPayload != null ? byPayload : origins.get(KafkaRecords.nameIn(message));
        }
    }

    /** It has one origin for each message, which is null if the message is from none of the reading's records. */
    record Found(Reading reading, List<Origin> origins) {}

    private static final Map<Thread, Poll> ALL = new ConcurrentHashMap<>();

    private Polls() {}

    static void begin(Reading reading, Map<Object, Origin> origins) {
        ALL.put(Thread.currentThread(), new Poll(reading, origins, null));
    }

    /** The listener takes one record at a time, so each message in its thread is from this one, however it is made. */
    static void onRecord(String name) {
        ALL.computeIfPresent(Thread.currentThread(), (_, it) -> new Poll(it.reading, it.origins, it.origins.get(name)));
    }

    static void end(Reading reading) {
        ALL.values().removeIf(it -> it.reading == reading);
    }

    /** Returns null unless one of the starter's containers runs in this thread. */
    static Found inThisThread(List<Message> messages) {
        var poll = ALL.get(Thread.currentThread());
        if (poll == null) return null;
        var origins = messages.stream().map(poll::find).map(it -> it == null ? poll.current : it).toList();
        return new Found(poll.reading, origins);
    }

    /** Returns null unless a listener in another thread is working on the first message's record. */
    static Found inOtherThreads(List<Message> messages) {
        var first = messages.getFirst();
        var poll = ALL.values().stream().filter(it -> it.origins.containsKey(first.payload())).findAny()
            .or(() -> ALL.values().stream().filter(it -> !it.origins.isEmpty() && it.find(first) != null).findAny());
        return poll.map(it -> new Found(it.reading, messages.stream().map(it::find).toList())).orElse(null);
    }
}
