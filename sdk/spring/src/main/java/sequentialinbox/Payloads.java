package sequentialinbox;

import java.io.IOException;
import java.sql.SQLException;
import java.util.Set;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;

/** Tells a parser's complaint about the content from its other errors. */
final class Payloads {
    /** Many of these are optional. The JDK's also stand for a missing field, or one of the wrong type. */
    private static final Set<String> BAD_CONTENT = Set.of(
        "com.fasterxml.jackson.core.JacksonException",
        "com.google.gson.JsonParseException",
        "com.google.protobuf.InvalidProtocolBufferException",
        "jakarta.json.JsonException",
        "jakarta.json.bind.JsonbException",
        "jakarta.xml.bind.UnmarshalException",
        "java.io.CharConversionException",
        "java.lang.ClassCastException",
        "java.lang.IllegalArgumentException",
        "java.lang.IndexOutOfBoundsException",
        "java.lang.NullPointerException",
        "java.lang.StackOverflowError",
        "java.nio.BufferUnderflowException",
        "java.nio.charset.CharacterCodingException",
        "java.text.ParseException",
        "java.time.format.DateTimeParseException",
        "java.util.NoSuchElementException",
        "org.apache.avro.AvroRuntimeException",
        "org.xml.sax.SAXParseException",
        "tools.jackson.core.JacksonException");
    private static final Set<String> KAFKA_ERROR = Set.of("org.apache.kafka.common.errors.SerializationException");

    private Payloads() {}

    static <T> T parse(byte[] payload, Inbox.Parser<T> parser) {
        try {
            return parser.parse(payload);
        } catch (Inbox.Permanent | Inbox.Postpone decision) {
            throw decision;
        } catch (Exception error) {
            if (payload == null) return null;
            if (isPermanent(error)) throw new Inbox.Permanent("cannot parse the payload", error);
            throw new IllegalStateException("the parser has failed", error);
        }
    }

    /** An unknown error is not, because a schema registry may be down. A parser can wrap that in an error of its own. */
    static boolean isPermanent(Throwable error) {
        var chain = Errors.chain(error);
        return Errors.decision(error).map(Inbox.Permanent.class::isInstance).orElseGet(
            () -> chain.stream().anyMatch(Payloads::isBadContent) && chain.stream().noneMatch(Payloads::isOutage));
    }

    /** Kafka's deserializers give their error a cause if it comes from elsewhere. */
    private static boolean isBadContent(Throwable error) {
        return Errors.isOneOf(error, BAD_CONTENT) || (error instanceof IOException && isFromParser(error))
            || (error.getCause() == null && Errors.isOneOf(error, KAFKA_ERROR));
    }

    /** These parsers report bad or truncated content with IOExceptions that a network could cause too, such as EOFException. */
    private static boolean isFromParser(Throwable error) {
        return Stream.of(error.getStackTrace()).limit(1).map(StackTraceElement::getClassName)
            .anyMatch(it -> it.startsWith("com.google.gson.") || it.startsWith("org.apache.avro."));
    }

    private static boolean isOutage(Throwable error) {
        return (error instanceof IOException && !isBadContent(error))
            || error instanceof SQLException || error instanceof TimeoutException || error instanceof InterruptedException;
    }
}
