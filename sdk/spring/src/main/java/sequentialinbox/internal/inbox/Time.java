package sequentialinbox.internal.inbox;

import java.time.Duration;

/**
 * A clock that is never set back. It counts milliseconds, because the longest delay, 1,000 years, does not fit into a
 * long as nanoseconds.
 */
public final class Time {
    /** The longest delay that the inbox accepts. PostgreSQL compares intervals with years of 360 days. */
    static final Duration MAX_DELAY = Duration.ofDays(1000 * 360);

    private Time() {}

    public static boolean isDelay(Duration time) {
        return time != null && !time.isNegative() && time.compareTo(MAX_DELAY) <= 0;
    }

    public static long now() {
        return System.nanoTime() / 1_000_000;
    }

    public static long since(long start) {
        return now() - start;
    }

    /** Returns false if it was interrupted. The caller must then set the thread's interrupt status again. */
    public static boolean sleep(long millis) {
        try {
            Thread.sleep(millis);
            return true;
        } catch (InterruptedException _) {
            return false;
        }
    }
}
