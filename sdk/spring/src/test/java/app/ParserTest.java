package app;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.gson.Gson;
import java.io.EOFException;
import java.util.Map;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.io.DecoderFactory;
import org.junit.jupiter.api.Test;
import sequentialinbox.Inbox;

/** Parsers that report bad content with an IOException. Permanent makes a dead letter. */
class ParserTest {
    @Test
    void gsonsSyntaxErrorsArePermanent() {
        for (var text : new String[] {"{\"sku\" 1}", "{\"sku\": ", "[1]", "{} {}"}) {
            assertThrows(Inbox.Permanent.class,
                () -> parse(text.getBytes(UTF_8), bytes -> new Gson().fromJson(new String(bytes, UTF_8), Map.class)), text);
        }
    }

    @Test
    void truncatedOrMalformedAvroIsPermanent() {
        var reader = new GenericDatumReader<>(Schema.create(Schema.Type.STRING));
        var endless = new byte[] {-1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1};
        for (var payload : new byte[][] {{}, {10, 'a'}, {1}, endless}) {
            assertThrows(Inbox.Permanent.class,
                () -> parse(payload, bytes -> reader.read(null, DecoderFactory.get().binaryDecoder(bytes, null))));
        }
    }

    @Test
    void theEndOfAnotherStreamIsRetried() {
        assertThrows(IllegalStateException.class, () -> parse(new byte[0], bytes -> {
            throw new EOFException("the schema registry has hung up");
        }));
    }

    private static void parse(byte[] payload, Inbox.Parser<?> parser) {
        new Inbox.Message("id", null, payload).parse(parser);
    }
}
