package sequentialinbox.internal.kafka;

import static sequentialinbox.internal.inbox.Log.log;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import sequentialinbox.Inbox.Identifier;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.consumer.Listeners;
import sequentialinbox.internal.consumer.Unstored;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.Headers;
import sequentialinbox.internal.inbox.Payloads;
import sequentialinbox.internal.inbox.Texts;

/**
 * Marks and logs the Kafka records that get no message id, and thus become dead letters. After a bug in the function of
 * {@link Message#of}, an operator finds them by the header identity_error.
 */
public final class Unidentified {
    private static final String RECORD = "kafka_record";
    private static final String ERROR = "identity_error";
    private static final String ERROR_TEXT = "identity_error_text";
    private static final String NO_ID = "no id";
    private static final int MAX_TEXT_LENGTH = 2000;

    /** A bug fails for each record, so the log has only one stack trace for each function and kind of error. */
    private static final Set<String> TRACED = ConcurrentHashMap.newKeySet();

    private Unidentified() {}

    /** Returns the headers of a record for which the function has returned no id. */
    static String withoutId(String recordHeaders) {
        var headers = Headers.read(recordHeaders);
        headers.put(ERROR, NO_ID);
        return Headers.write(headers);
    }

    /**
     * Returns the headers of a record whose content the function has refused. The inbox recognizes a message without an
     * id by its headers. The error's text may differ at a redelivery, so it has a header of its own, which the inbox moves
     * to last_error. After any other error this throws, so that the record is repeated.
     */
    static String withError(String recordHeaders, Identifier function, Throwable error) {
        var headers = Headers.read(recordHeaders);
        var record = headers.get(RECORD);
        var kind = Errors.describe(error);
        var trace = TRACED.add(function.getClass().getName() + " " + kind) ? Errors.frames(error) : "";
        if (!Payloads.isPermanent(error)) {
            log.warn("the function of Message.of has failed for the record {} with {}{}", record, kind, trace);
            var reason = "cannot identify the record " + record;
            if (Listeners.wouldKafkaSkip()) throw Listeners.Stop.ofWrongFactory(reason, error);
            throw Unstored.note(new IllegalStateException(reason, error), "");
        }
        log.warn("the function of Message.of has refused the record {} with {}{}", record, kind, trace);
        headers.put(ERROR, kind);
        headers.put(ERROR_TEXT, shorten(Texts.ascii(Texts.clean(shorten(Errors.texts(error))))));
        return Headers.write(headers);
    }

    private static String shorten(String text) {
        return text.substring(0, Math.min(text.length(), MAX_TEXT_LENGTH));
    }

    /**
     * Names the record of a message that is passed to a consumer without an id, unless its refusal is in the log already.
     * Reading the record is too early for this warning, because the application may still build a message with an id.
     */
    public static void warnOfMissingId(String messageHeaders) {
        try {
            var headers = Headers.read(messageHeaders);
            if (headers.get(RECORD) == null || !NO_ID.equals(headers.getOrDefault(ERROR, NO_ID))) return;
            log.warn("the record {} has no id: check the header that inbox.id-header names, or the function of Message.of",
                headers.get(RECORD));
        } catch (IllegalArgumentException _) {
            log.trace("these are not the headers of a record, and the inbox will refuse them");
        }
    }
}
