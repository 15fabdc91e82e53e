package sequentialinbox.internal.consumer;

import java.util.Collections;
import java.util.Map;
import java.util.Objects;
import java.util.WeakHashMap;
import java.util.function.Supplier;
import sequentialinbox.internal.inbox.Advice;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.HikariInternals;

/**
 * Tells whether a Kafka listener's exception means that the inbox has not stored its records. Such an exception must
 * not reach the listener's {@code errorHandler}, because Spring acknowledges the records if that returns.
 *
 * <p>The exception's class cannot tell, because the inbox throws the same classes as the listener's own SQL. A failure
 * is therefore noted twice. The note on the thread holds if the listener replaces the exception with one of its own,
 * and the note on the exception holds if the listener has called the inbox in another thread.
 */
public final class Unstored {
    /**
     * Whether a call of the inbox has thrown since the container has called the listener. It is null unless this thread
     * runs a listener of the starter's factories.
     */
    private static final ThreadLocal<Boolean> HAS_FAILED = new ThreadLocal<>();
    /** The exceptions that the inbox has thrown, each with its advice for the log. */
    private static final Map<Throwable, String> THROWN = Collections.synchronizedMap(new WeakHashMap<>());

    private Unstored() {}

    /** The container is about to call the listener, in this thread. */
    public static void begin() {
        HAS_FAILED.set(false);
    }

    public static void end() {
        HAS_FAILED.remove();
    }

    /** Runs a call that processes or stores messages, and notes whether it has failed. */
    static <T> T track(Supplier<T> call) {
        var before = HAS_FAILED.get();
        try {
            var result = call.get();
            // This overwrites the notes of the calls that a handler has made, which concern only that handler.
            if (before != null) HAS_FAILED.set(before);
            return result;
        } catch (RuntimeException error) {
            throw note(error, Advice.about(error));
        }
    }

    /** Notes that this exception leaves a message unstored, and returns the exception. */
    public static RuntimeException note(RuntimeException error, String advice) {
        if (HAS_FAILED.get() != null) HAS_FAILED.set(true);
        THROWN.put(error, advice);
        return error;
    }

    /**
     * Whether the listener's records must be repeated after its exception. That includes each outage that the listener
     * meets by itself: it may have kept the listener from a call of the inbox, or have rolled one back.
     */
    public static boolean mustRepeat(Throwable error) {
        return Boolean.TRUE.equals(HAS_FAILED.get())
            || Errors.chain(error).stream()
                .anyMatch(it -> THROWN.containsKey(it) || it instanceof Listeners.Stop || Errors.isOutage(it)
                    || HikariInternals.isEvicted(it));
    }

    /** Whether the inbox has refused a message with a context, because its consumer has no declared sequence. */
    public static boolean lacksSequence(Throwable error) {
        return Errors.chain(error).stream().anyMatch(it -> THROWN.containsKey(it) && Errors.lacksSequence(it));
    }

    /** Returns the end of a line for the log. It is empty for a listener's own SQL, which the advice would not fit. */
    public static String advice(Throwable error) {
        return Errors.chain(error).stream().map(THROWN::get).filter(Objects::nonNull).findFirst().orElse("");
    }
}
