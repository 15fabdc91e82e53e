package sequentialinbox;

import java.io.IOException;
import java.sql.SQLException;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;

/** Tells a parser's complaint about the content from its other errors. */
final class Payloads {
    /** An unknown error is retried, and ends as a dead letter too if it persists. Most of these are optional. */
    private static final Set<String> BAD_CONTENT = Set.of(
        "com.fasterxml.jackson.core.JacksonException",
        "com.google.gson.JsonParseException",
        "com.google.protobuf.InvalidProtocolBufferException",
        "jakarta.json.JsonException",
        "jakarta.json.bind.JsonbException",
        "jakarta.xml.bind.UnmarshalException",
        "java.lang.IllegalArgumentException",
        "java.lang.IndexOutOfBoundsException",
        "java.nio.BufferUnderflowException",
        "java.nio.charset.CharacterCodingException",
        "java.text.ParseException",
        "java.time.format.DateTimeParseException",
        "org.apache.avro.AvroRuntimeException",
        "org.xml.sax.SAXParseException",
        "tools.jackson.core.JacksonException");

    private Payloads() {}

    static <T> T parse(byte[] payload, Inbox.Parser<T> parser) {
        try {
            return parser.parse(payload);
        } catch (Inbox.Permanent | Inbox.Postpone decision) {
            throw decision;
        } catch (Exception error) {
            if (payload == null) return null;
            var chain = Errors.chain(error);
            if (chain.stream().anyMatch(Payloads::isBadContent) && chain.stream().noneMatch(Payloads::isOutage)) {
                throw new Inbox.Permanent("cannot parse the payload", error);
            }
            throw new IllegalStateException("the parser has failed", error);
        }
    }

    private static boolean isBadContent(Throwable error) {
        return Stream.<Class<?>>iterate(error.getClass(), Objects::nonNull, Class::getSuperclass)
            .anyMatch(it -> BAD_CONTENT.contains(it.getName()));
    }

    /** A parser can wrap such an error in one of its own. */
    private static boolean isOutage(Throwable error) {
        return (error instanceof IOException && !isBadContent(error)) || error instanceof SQLException
            || error instanceof TimeoutException || error instanceof InterruptedException;
    }
}
