package sequentialinbox;

import java.io.IOException;
import java.sql.SQLException;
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
            if (Errors.chain(error).stream().anyMatch(Payloads::isBadContent) && !isOutage(error)) {
                throw new Inbox.Permanent("cannot parse the payload", error);
            }
            throw new IllegalStateException("the parser has failed", error);
        }
    }

    private static boolean isBadContent(Throwable error) {
        return Errors.isOneOf(error, BAD_CONTENT) || (error instanceof IOException && isFromParser(error));
    }

    /** These report bad or truncated content with IOExceptions that a network could cause too, such as EOFException. */
    private static boolean isFromParser(Throwable error) {
        return Stream.of(error.getStackTrace()).limit(1).map(StackTraceElement::getClassName)
            .anyMatch(it -> it.startsWith("com.google.gson.") || it.startsWith("org.apache.avro."));
    }

    /** A parser can wrap such an error in one of its own. */
    static boolean isOutage(Throwable error) {
        return Errors.chain(error).stream().anyMatch(it -> (it instanceof IOException && !isBadContent(it))
            || it instanceof SQLException || it instanceof TimeoutException || it instanceof InterruptedException);
    }
}
