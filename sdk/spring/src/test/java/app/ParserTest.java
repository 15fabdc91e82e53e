package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.gson.Gson;
import java.io.EOFException;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.io.DecoderFactory;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.errors.SerializationException;
import org.junit.jupiter.api.Test;
import sequentialinbox.Inbox;
import tools.jackson.core.ObjectReadContext;
import tools.jackson.core.json.JsonFactory;

/** What parse and Message.of take for bad content. Permanent makes a dead letter, and so does a missing id. */
class ParserTest {
    @Test
    void gsonsSyntaxErrorsArePermanent() {
        for (var text : new String[] {"{\"sku\" 1}", "{\"sku\": ", "[1]", "{} {}"}) {
            assertPermanent(text.getBytes(UTF_8), bytes -> new Gson().fromJson(new String(bytes, UTF_8), Map.class));
        }
    }

    @Test
    void jacksonsSyntaxErrorIsPermanentButATombstoneIsNot() {
        Inbox.Parser<String> json = bytes -> new JsonFactory().createParser(ObjectReadContext.empty(), bytes).nextToken().name();
        assertPermanent("not json".getBytes(UTF_8), json);

        var tombstone = new Inbox.Message("id", null, null);
        assertNull(tombstone.parse(json));
        assertEquals("deleted", tombstone.parse(bytes -> bytes == null ? "deleted" : "kept"));
    }

    @Test
    void truncatedOrMalformedAvroIsPermanent() {
        var reader = new GenericDatumReader<>(Schema.create(Schema.Type.STRING));
        var endless = new byte[] {-1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1};
        for (var payload : new byte[][] {{}, {10, 'a'}, {1}, endless}) {
            assertPermanent(payload, bytes -> reader.read(null, DecoderFactory.get().binaryDecoder(bytes, null)));
        }
    }

    /** Jackson takes the zeros of a schema registry's frame for UTF-32. An application's parser can use Jackson 2 or 3. */
    @Test
    void aFramedRecordInAJsonTopicIsPermanent() {
        var framed = "\0\0\0\0\7{\"id\": 1}".getBytes(UTF_8);
        assertPermanent(framed, bytes -> new JsonFactory().createParser(ObjectReadContext.empty(), bytes).nextToken());
        assertPermanent(framed, bytes -> new com.fasterxml.jackson.core.JsonFactory().createParser(bytes).nextToken());
    }

    @Test
    void aMissingFieldAnUnknownFrameAndTheParsersOwnVerdictArePermanent() {
        var errors = List.of(new NullPointerException(), new SerializationException("unknown magic byte"),
            new Inbox.Permanent("no such schema", new IOException("404")));
        errors.forEach(it -> assertPermanent(new byte[0], throwing(it)));
    }

    @Test
    void aSchemaRegistrysOutageIsRepeated() {
        var errors = List.of(new EOFException("it has hung up"), new SerializationException("no schema", new Exception("503")),
            new Exception("503"), new IllegalArgumentException(new Inbox.Postpone(Duration.ofSeconds(1))));
        for (var error : errors) {
            assertThrows(IllegalStateException.class, () -> parse(new byte[0], throwing(error)));
            assertThrows(IllegalStateException.class, () -> identify(new byte[0], throwing(error)));
        }
    }

    private static void assertPermanent(byte[] payload, Inbox.Parser<?> parser) {
        assertThrows(Inbox.Permanent.class, () -> parse(payload, parser));
        assertNull(identify(payload, parser).id());
    }

    private static Inbox.Parser<?> throwing(Exception error) {
        return _ -> {
            throw error;
        };
    }

    private static void parse(byte[] payload, Inbox.Parser<?> parser) {
        new Inbox.Message("id", null, payload).parse(parser);
    }

    private static Inbox.Message identify(byte[] payload, Inbox.Parser<?> parser) {
        return Inbox.Message.of(new ConsumerRecord<>("orders", 0, 0, null, payload), message -> {
            parser.parse(message.payload());
            return new Inbox.Identity("id", null, null, null);
        });
    }
}
