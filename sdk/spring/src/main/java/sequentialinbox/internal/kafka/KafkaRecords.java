package sequentialinbox.internal.kafka;

import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.util.StringUtils;
import sequentialinbox.Inbox.Identifier;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.consumer.Listeners;
import sequentialinbox.internal.inbox.Headers;
import sequentialinbox.internal.inbox.OffsetCalls.Origin;
import sequentialinbox.internal.inbox.Texts;
import sequentialinbox.internal.inbox.Verdict;

/** Makes messages of Kafka's records, and reads from a message which record it was. */
public final class KafkaRecords {
    private static final Pattern NAME_AND_TIMESTAMP = Pattern.compile("([\\w.-]{1,249}-\\d{1,9})@(\\d{1,18}) (\\d{1,18})");

    /** The value of the property inbox.id-header. It is static, because Message.ordered() is a static method. */
    private static volatile String idHeader = "id";

    private KafkaRecords() {}

    public static void setIdHeader(String name) {
        idHeader = name;
    }

    public static Message unordered(ConsumerRecord<?, ?> record) {
        var m = ordered(record);
        return new Message(m.id(), null, m.payload(), null, null, m.key(), m.headers());
    }

    public static Message identified(ConsumerRecord<?, ?> record, Identifier identifier) {
        Objects.requireNonNull(identifier, "identifier");
        var m = ordered(record);
        try {
            var it = identifier.identify(m);
            var headers = StringUtils.hasLength(it.id())
                ? CloudEventsReader.headersFor(m, it.context()) : Unidentified.withoutId(m.headers());
            return new Message(it.id(), it.context(), m.payload(), it.type(), it.position(), m.key(), headers);
        } catch (Exception | StackOverflowError error) {
            var headers = Unidentified.withError(m.headers(), identifier, error);
            // The inbox stores a message without an id as a dead letter.
            var context = Verdict.isGivenUp(error) ? null : m.context();
            return new Message(null, context, m.payload(), null, null, m.key(), headers);
        }
    }

    public static Message ordered(ConsumerRecord<?, ?> record) {
        var key = bytes(record.key());
        var headers = new HashMap<String, String>();
        record.headers().forEach(it -> headers.put(it.key(), it.value() == null ? null : Texts.key(it.value())));
        // This header tells an operator where a dead letter came from.
        headers.put("kafka_record", name(record));
        headers.compute("kafka_timestamp", (_, _) -> record.timestamp() < 0 ? null : Long.toString(record.timestamp()));
        var context = key != null && key.length > 0 ? Texts.key(key) : null;
        return new Message(headers.get(idHeader), context, bytes(record.value()), null, null, key, Headers.write(headers));
    }

    static String name(ConsumerRecord<?, ?> record) {
        return record.topic() + "-" + record.partition() + "@" + record.offset();
    }

    /** Returns null unless the message has the header of a record. */
    static String nameIn(Message message) {
        return headersOf(message).get("kafka_record");
    }

    /** Returns null unless the message has the headers of a record. */
    static Origin originIn(Message message) {
        var headers = headersOf(message);
        var timestamp = Objects.requireNonNullElse(headers.get("kafka_timestamp"), "0");
        var parts = NAME_AND_TIMESTAMP.matcher(headers.get("kafka_record") + " " + timestamp);
        if (!parts.matches()) return null;
        return new Origin(parts.group(1), Long.parseLong(parts.group(2)), Long.parseLong(parts.group(3)));
    }

    private static Map<String, String> headersOf(Message message) {
        try {
            return Headers.read(message.headers());
        } catch (IllegalArgumentException _) {
            return Map.of(); // the inbox will refuse them
        }
    }

    /**
     * Stops the container if a key or value is not bytes. Spring's default container factory delivers strings, whatever
     * the listener's signature says, and after an ordinary exception it would skip every record.
     */
    private static byte[] bytes(Object field) {
        if (field == null || field instanceof byte[]) return (byte[]) field;
        throw Listeners.Stop.ofWrongFactory("the record has a " + field.getClass().getName() + " instead of bytes", null);
    }
}
