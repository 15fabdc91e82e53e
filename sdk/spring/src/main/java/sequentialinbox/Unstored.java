package sequentialinbox;

import java.util.Collections;
import java.util.Map;
import java.util.Objects;
import java.util.WeakHashMap;
import java.util.function.Supplier;

/**
 * Tells whether a Kafka listener's exception means that the inbox has not stored its records. Such an exception must
 * not reach the listener's {@code errorHandler}, because Spring acknowledges the records if that returns.
 *
 * <p>The exception's class cannot tell, because the inbox throws the same classes as the listener's own SQL. A failure
 * is therefore noted twice. The note on the thread holds if the listener replaces the exception with one of its own,
 * and the note on the exception holds if the listener has called the inbox in another thread.
 */
final class Unstored {
    /**
     * What has happened since the container has called the listener.
     *
     * @param left how many of the listener's records the inbox has not confirmed yet
     * @param hasFailed whether a call of the inbox has thrown
     */
    private record Progress(int left, boolean hasFailed) {}

    /** Null unless this thread runs a listener of the starter's factories. */
    private static final ThreadLocal<Progress> PROGRESS = new ThreadLocal<>();
    /** The exceptions that the inbox has thrown, each with its advice for the log. */
    private static final Map<Throwable, String> THROWN = Collections.synchronizedMap(new WeakHashMap<>());

    private Unstored() {}

    /** The container is about to pass so many records to the listener, in this thread. */
    static void begin(int records) {
        PROGRESS.set(new Progress(records, false));
    }

    static void end() {
        PROGRESS.remove();
    }

    /** Runs a call that processes or stores so many messages, and notes whether it has succeeded. */
    static <T> T track(int messages, Supplier<T> call) {
        var before = PROGRESS.get();
        try {
            var result = call.get();
            // This overwrites the notes of the calls that a handler has made, which concern only that handler.
            if (before != null) PROGRESS.set(new Progress(before.left - messages, before.hasFailed));
            return result;
        } catch (RuntimeException error) {
            throw note(error, Advice.about(error));
        }
    }

    /** Notes that this exception leaves a message unstored, and returns the exception. */
    static RuntimeException note(RuntimeException error, String advice) {
        var progress = PROGRESS.get();
        if (progress != null) PROGRESS.set(new Progress(progress.left, true));
        THROWN.put(error, advice);
        return error;
    }

    /**
     * Whether the listener's records must be repeated after its exception. That includes an outage of the database
     * before the listener has reached the inbox, as when the transaction of a {@code @Transactional} listener begins.
     */
    static boolean mustRepeat(Throwable error) {
        var chain = Errors.chain(error);
        if (chain.stream().anyMatch(THROWN::containsKey)) return true;
        var progress = PROGRESS.get();
        return progress != null && (progress.hasFailed || (progress.left > 0 && chain.stream().anyMatch(Errors::isOutage)));
    }

    /** Returns the end of a line for the log. It is empty for a listener's own SQL, which the advice would not fit. */
    static String advice(Throwable error) {
        return Errors.chain(error).stream().map(THROWN::get).filter(Objects::nonNull).findFirst().orElse("");
    }
}
