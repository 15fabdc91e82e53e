package sequentialinbox.internal.inbox;

import java.io.IOException;
import java.sql.SQLException;
import java.util.Set;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;
import sequentialinbox.Inbox.Parser;
import sequentialinbox.Inbox.Permanent;
import sequentialinbox.Inbox.Postpone;

/** Tells a parser's complaint about the content, which no retry can cure, from its other errors. */
public final class Payloads {
    /**
     * The classes of errors that mean bad content. They are given by name, because their libraries may be missing. The
     * JDK's classes are what parsing code throws for a missing field, or for one of the wrong type.
     */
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

    public static <T> T parse(byte[] payload, Parser<T> parser) {
        try {
            return parser.parse(payload);
        } catch (Permanent | Postpone decision) {
            throw decision;
        } catch (Exception error) {
            if (payload == null) return null;
            if (isPermanent(error)) throw Verdict.ofParser("cannot parse the payload", error);
            throw new IllegalStateException("the parser has failed", error);
        }
    }

    /**
     * Whether the error means bad content, so that the message becomes a dead letter. An unknown error does not,
     * because a schema registry may be down. All causes are checked for such an outage, because a parser can wrap it in
     * an error of its own.
     */
    public static boolean isPermanent(Throwable error) {
        var chain = Errors.chain(error);
        return Verdict.of(error).map(Permanent.class::isInstance).orElseGet(
            () -> chain.stream().anyMatch(Payloads::isBadContent) && chain.stream().noneMatch(Payloads::isOutage));
    }

    /** Kafka's SerializationException counts only without a cause. If it has one, that cause decides. */
    private static boolean isBadContent(Throwable error) {
        return Errors.isOneOf(error, BAD_CONTENT) || (error instanceof IOException && isFromParser(error))
            || (error.getCause() == null && Errors.isOneOf(error, KAFKA_ERROR));
    }

    /**
     * Whether Gson or Avro has thrown the error itself. Both report bad or truncated content with IOExceptions that a
     * network could cause too, such as EOFException.
     */
    private static boolean isFromParser(Throwable error) {
        return Stream.of(error.getStackTrace()).limit(1).map(StackTraceElement::getClassName)
            .anyMatch(it -> it.startsWith("com.google.gson.") || it.startsWith("org.apache.avro."));
    }

    private static boolean isOutage(Throwable error) {
        return (error instanceof IOException && !isBadContent(error))
            || error instanceof SQLException || error instanceof TimeoutException || error instanceof InterruptedException;
    }
}
