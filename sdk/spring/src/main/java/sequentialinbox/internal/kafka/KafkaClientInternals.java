package sequentialinbox.internal.kafka;

import java.util.Map;
import java.util.function.Supplier;
import org.apache.kafka.clients.Metadata;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.internals.AsyncKafkaConsumer;
import org.apache.kafka.clients.consumer.internals.ClassicKafkaConsumer;
import org.apache.kafka.common.Uuid;
import sequentialinbox.internal.inbox.Library;

/** What the starter needs of Kafka's client beyond its API. */
final class KafkaClientInternals {
    private KafkaClientInternals() {}

    static void check() {
        new Library("kafka-clients").check(() -> {
            var _ = Library.field(KafkaConsumer.class, "delegate", Consumer.class);
            var _ = Library.field(ClassicKafkaConsumer.class, "metadata", Metadata.class);
            var _ = Library.field(AsyncKafkaConsumer.class, "metadata", Metadata.class);
            var _ = Metadata.class.getMethod("topicIds");
        });
    }

    /**
     * Returns the ids of the topics from which a KafkaConsumer fetches. It has no public method for them, and an admin
     * client could not tell whether a poll's records are from before or after a change.
     */
    static Supplier<Map<String, Uuid>> topicIds(Consumer<?, ?> unwrapped) {
        return Library.read(Library.read(unwrapped, "delegate", Consumer.class), "metadata", Metadata.class)::topicIds;
    }
}
