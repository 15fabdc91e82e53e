package sequentialinbox;

import java.util.Map;
import sequentialinbox.Inbox.Identity;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.kafka.CloudEventsReader;

/** Reads CloudEvents 1.0 from Kafka's records, in binary mode, and in structured mode with the JSON format. */
public final class CloudEvents {
    /**
     * An event, which looks the same in both modes.
     *
     * @param attributes all attributes and extensions as text, such as "type" and "time"
     * @param data the bytes of the data, or null if the event has none
     */
    public record Event(Map<String, String> attributes, byte[] data) {}

    private CloudEvents() {}

    /**
     * The function for {@link Message#of}. The id is the event's source, a space, and its id. The type is the event's,
     * and the context stays the record's key. A record without one gets the event's partitionkey as its context, which a
     * plain consumer ignores. A record that is no event becomes a dead letter, and so does an event whose id Debezium has
     * generated.
     */
    public static Identity identify(Message message) {
        return CloudEventsReader.identify(message);
    }

    /** Returns the event of a message. If it is none, this throws {@link Inbox.Permanent}, as {@link Message#parse} does. */
    public static Event read(Message message) {
        return CloudEventsReader.read(message);
    }
}
