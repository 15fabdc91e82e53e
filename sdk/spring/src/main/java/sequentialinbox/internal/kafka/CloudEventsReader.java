package sequentialinbox.internal.kafka;

import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import sequentialinbox.CloudEvents.Event;
import sequentialinbox.Inbox.Identity;
import sequentialinbox.Inbox.Message;
import sequentialinbox.Inbox.Permanent;
import sequentialinbox.internal.inbox.Headers;
import sequentialinbox.internal.inbox.Texts;
import sequentialinbox.internal.inbox.Verdict;

/** Finds the CloudEvent in a record, in either mode, and refuses a record that has none (K5, K7). */
public final class CloudEventsReader {
    static final List<String> REQUIRED = List.of("specversion", "id", "source", "type");
    static final String DATA_TYPE = "datacontenttype";

    private static final String STRUCTURED = "application/cloudevents+json";
    /** The second is that of HTTP, which bridges pass on. */
    private static final List<String> HEADER_PREFIXES = List.of("ce_", "ce-");
    private static final List<String> AMQP_NAMES = List.of("cloudevents_specversion", "cloudevents:specversion");

    private static final String AMQP = "its headers are AMQP-encoded, or otherwise not UTF-8: send it in structured mode";
    private static final String BATCH = "it is a batch: send each event in a record of its own";
    private static final String DEBEZIUM = "Debezium gives several rows the same CloudEvents id: write an identify that builds"
        + " the id from the topic, the Kafka key, the operation and the position in the log, as docs/message-ids.md shows";

    private CloudEventsReader() {}

    public static Identity identify(Message message) {
        var attributes = read(message).attributes();
        // Debezium builds such an id from a position in the database's log. Its extensions can be turned off.
        var isFromDebezium = attributes.get("source").startsWith("/debezium/") || attributes.containsKey("iodebeziumop");
        if (isFromDebezium && attributes.get("id").startsWith("name:")) throw Verdict.ofParser(DEBEZIUM, null);
        var id = attributes.get("source").replace(" ", "%20") + " " + attributes.get("id");
        var context = message.context() == null ? partitionKey(attributes) : message.context();
        return new Identity(id, context, attributes.get("type"), message.position());
    }

    /**
     * Returns the headers of a record that has got this context. If that is only its event's partitionkey, a further
     * header tells the inbox that the application has not asked for it. An {@link Identity} cannot carry that, so this
     * reads the event again.
     */
    static String headersFor(Message record, String context) {
        if (record.context() != null || context == null) return record.headers();
        try {
            if (!context.equals(partitionKey(read(record).attributes()))) return record.headers();
        } catch (Permanent _) {
            return record.headers();
        }
        var headers = Headers.read(record.headers());
        headers.put("optional_context", Texts.key(context));
        return Headers.write(headers);
    }

    private static String partitionKey(Map<String, String> attributes) {
        var key = attributes.getOrDefault("partitionkey", "");
        return key.isEmpty() ? null : key;
    }

    public static Event read(Message message) {
        var headers = inLowerCase(Headers.read(message.headers()));
        var contentType = headers.computeIfPresent("content-type", (_, it) -> unquoted(it));
        var mediaType = contentType == null ? "" : mediaType(contentType);
        var isDeclared = mediaType.equals(STRUCTURED);
        if (mediaType.startsWith("application/cloudevents-batch")) throw refusal(BATCH);
        if (mediaType.startsWith("application/cloudevents") && !isDeclared) throw refusal("the only supported format is " + STRUCTURED);
        var prefix = HEADER_PREFIXES.stream().filter(it -> headers.containsKey(it + "specversion")).findFirst().orElse(null);
        if (prefix != null && !isDeclared) {
            return checked(new Event(attributesIn(headers, prefix), message.payload()), "the header " + prefix);
        }

        // Many producers send a structured event without a content type, or with that of its data.
        var json = new CloudEventsJson(message.payload());
        if (isDeclared ? json.isObject() : json.hasSpecversion()) {
            return checked(json.read(!isDeclared && mediaType.contains("/") ? contentType : null), "the attribute ");
        }
        if (AMQP_NAMES.stream().anyMatch(headers::containsKey)) throw refusal(AMQP);
        if (message.payload() == null) throw refusal("it is a tombstone without the header ce_specversion");
        if (json.isBatch()) throw refusal(BATCH);
        if (isDeclared) throw refusal("its payload is not a JSON object in UTF-8");
        throw refusal("it has neither the header ce_specversion nor a JSON object with specversion");
    }

    /** Leaves out the headers without a value. If names differ only in their case, the one in lower case wins. */
    private static Map<String, String> inLowerCase(Map<String, String> headers) {
        var found = new HashMap<String, String>();
        new TreeMap<>(headers).forEach((name, value) -> {
            if (value != null) found.put(name.toLowerCase(Locale.ROOT), value);
        });
        return found;
    }

    private static Map<String, String> attributesIn(Map<String, String> headers, String prefix) {
        var attributes = new HashMap<String, String>();
        headers.forEach((name, value) -> {
            if (name.startsWith(prefix)) attributes.put(name.substring(prefix.length()), value);
        });
        if (attributes.get("specversion").startsWith("\\x")) throw refusal(AMQP); // as Texts spells bytes that are not UTF-8
        for (var name : List.of("specversion", "id", "type")) { // unlike in a URI, quotes can be part of an id or a type
            if (isQuoted(attributes.getOrDefault(name, ""))) {
                throw refusal("the header " + prefix + name + " is in quotes: send it as plain text, not as JSON");
            }
        }
        if (headers.containsKey("content-type")) attributes.put(DATA_TYPE, headers.get("content-type"));
        return attributes;
    }

    private static Event checked(Event event, String place) {
        event.attributes().computeIfPresent("source", (_, it) -> unquoted(it)); // Spring's KafkaTemplate writes a URI as JSON
        for (var name : REQUIRED) {
            if (event.attributes().getOrDefault(name, "").isEmpty()) throw refusal(place + name + " is missing or empty");
        }
        if (!event.attributes().get("specversion").equals("1.0")) throw refusal(place + "specversion is not 1.0");
        return new Event(Collections.unmodifiableMap(event.attributes()), event.data());
    }

    private static boolean isQuoted(String text) {
        return text.length() > 1 && text.startsWith("\"") && text.endsWith("\"");
    }

    private static String unquoted(String text) {
        return isQuoted(text) ? text.substring(1, text.length() - 1) : text;
    }

    /** Removes the parameters of a content type, such as the charset. */
    static String mediaType(String contentType) {
        return contentType.split(";", 2)[0].strip().toLowerCase(Locale.ROOT);
    }

    static Permanent refusal(String reason) {
        return Verdict.ofParser("the record is no CloudEvent: " + reason, null);
    }
}
