package sequentialinbox;

import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import sequentialinbox.Inbox.Identity;
import sequentialinbox.Inbox.Message;

/** Reads CloudEvents 1.0 from Kafka's records, in binary mode, and in structured mode with the JSON format. */
public final class CloudEvents {
    /**
     * An event, which looks the same in both modes.
     *
     * @param attributes all attributes and extensions as text, such as "type" and "time"
     * @param data the bytes of the data, or null if the event has none
     */
    public record Event(Map<String, String> attributes, byte[] data) {}

    static final List<String> REQUIRED = List.of("specversion", "id", "source", "type");
    static final String DATA_TYPE = "datacontenttype";

    private static final String STRUCTURED = "application/cloudevents+json";
    private static final String HEADER_PREFIX = "ce_";

    private CloudEvents() {}

    /**
     * The function for {@link Message#of}. The id is the event's source, a space, and its id. The type is the event's,
     * and the context stays the record's key. A record that is no event becomes a dead letter.
     */
    public static Identity identify(Message message) {
        var attributes = read(message).attributes();
        var id = attributes.get("source").replace(" ", "%20") + " " + attributes.get("id");
        return new Identity(id, message.context(), attributes.get("type"), message.position());
    }

    /** Returns the event of a message. If it is none, this throws {@link Inbox.Permanent}, as {@link Message#parse} does. */
    public static Event read(Message message) {
        var headers = inLowerCase(Headers.read(message.headers()));
        var mediaType = mediaType(headers.getOrDefault("content-type", ""));
        if (mediaType.equals(STRUCTURED)) return checked(CloudEventsJson.read(message.payload()), "the attribute ");
        if (mediaType.startsWith("application/cloudevents")) throw refusal("the only supported format is " + STRUCTURED);
        if (!headers.containsKey(HEADER_PREFIX + "specversion")) {
            throw refusal("it has neither the header ce_specversion nor the content-type " + STRUCTURED);
        }
        return checked(new Event(attributesIn(headers), message.payload()), "the header " + HEADER_PREFIX);
    }

    /** Leaves out the headers without a value. If names differ only in their case, the one in lower case wins. */
    private static Map<String, String> inLowerCase(Map<String, String> headers) {
        var found = new HashMap<String, String>();
        new TreeMap<>(headers).forEach((name, value) -> {
            if (value != null) found.put(name.toLowerCase(Locale.ROOT), value);
        });
        return found;
    }

    private static Map<String, String> attributesIn(Map<String, String> headers) {
        var attributes = new HashMap<String, String>();
        headers.forEach((name, value) -> {
            if (name.startsWith(HEADER_PREFIX)) attributes.put(name.substring(HEADER_PREFIX.length()), value);
        });
        if (headers.containsKey("content-type")) attributes.put(DATA_TYPE, headers.get("content-type"));
        return attributes;
    }

    private static Event checked(Event event, String place) {
        for (var name : REQUIRED) {
            if (event.attributes.getOrDefault(name, "").isEmpty()) throw refusal(place + name + " is missing or empty");
        }
        if (!event.attributes.get("specversion").equals("1.0")) throw refusal(place + "specversion is not 1.0");
        return new Event(Collections.unmodifiableMap(event.attributes), event.data);
    }

    /** Removes the parameters of a content type, such as the charset. */
    static String mediaType(String contentType) {
        return contentType.split(";", 2)[0].strip().toLowerCase(Locale.ROOT);
    }

    static Inbox.Permanent refusal(String reason) {
        return Inbox.Permanent.ofParser("the record is no CloudEvent: " + reason, null);
    }
}
