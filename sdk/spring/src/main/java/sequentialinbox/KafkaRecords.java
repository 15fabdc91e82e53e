package sequentialinbox;

import java.util.HashMap;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import sequentialinbox.Inbox.Message;

/** Turns Kafka's records into messages. */
final class KafkaRecords {
    /** The property inbox.id-header. It is static, because Message.ordered() is. */
    private static volatile String idHeader = "id";

    private KafkaRecords() {}

    static void setIdHeader(String name) {
        idHeader = name;
    }

    static Message read(ConsumerRecord<?, ?> record, boolean isOrdered) {
        var key = bytes(record.key());
        var headers = new HashMap<String, String>();
        record.headers().forEach(it -> headers.put(it.key(), it.value() == null ? null : Texts.key(it.value())));
        // It tells an operator where a dead letter came from.
        headers.put("kafka_record", record.topic() + "-" + record.partition() + "@" + record.offset());
        var context = isOrdered && key != null && key.length > 0 ? Texts.key(key) : null;
        return new Message(headers.get(idHeader), context, bytes(record.value()), null, null, key, Headers.write(headers));
    }

    /** Without an id, the inbox dead-letters the message. Its header has the error's classes, as its text may vary. */
    static Message identify(ConsumerRecord<?, ?> record, Inbox.Identifier identifier) {
        var m = read(record, true);
        try {
            var it = identifier.identify(m);
            return new Message(it.id(), it.context(), m.payload(), it.type(), it.position(), m.key(), m.headers());
        } catch (Exception | StackOverflowError error) {
            if (!Payloads.isPermanent(error)) {
                var reason = "cannot identify the record " + m.header("kafka_record");
                if (Listeners.wouldKafkaSkip()) throw new Listeners.Stop(reason, error);
                throw new IllegalStateException(reason, error);
            }
            var headers = Headers.read(m.headers());
            headers.put("identity_error", Errors.describe(error));
            return new Message(null, null, m.payload(), null, null, m.key(), Headers.write(headers));
        }
    }

    /** Spring's default factory delivers strings, whatever the listener's signature says. */
    private static byte[] bytes(Object field) {
        if (field == null || field instanceof byte[]) return (byte[]) field;
        throw new Listeners.Stop("the record has a " + field.getClass().getName() + " instead of bytes", null);
    }
}
