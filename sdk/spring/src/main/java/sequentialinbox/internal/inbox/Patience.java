package sequentialinbox.internal.inbox;

import java.time.Duration;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * The deadline for one kind of statement that can have a good reason to wait, such as a lock or a standby. It is the
 * lease plus 10 seconds, and doubles with each miss in a row, so that a slow but healthy statement finishes in the end
 * (W28).
 */
class Patience {
    /** The deadline of one statement, and what to run if the statement misses it. */
    record Wait(Duration deadline, Runnable onMiss) {}

    /** With more doublings, the deadline for the longest lease would overflow a long of milliseconds. */
    private static final int MOST_DOUBLINGS = 16;

    private final AtomicInteger missesInARow = new AtomicInteger();

    /**
     * Returns the deadline for a statement that starts now. If several statements miss the same deadline, it doubles
     * only once.
     */
    Wait start(Duration lease) {
        var misses = Math.min(missesInARow.get(), MOST_DOUBLINGS);
        return new Wait(lease.plus(Session.DEADLINE).multipliedBy(1L << misses),
            () -> missesInARow.accumulateAndGet(misses + 1, Math::max));
    }

    void onSuccess() {
        missesInARow.set(0);
    }

    boolean hasMissed() {
        return missesInARow.get() > 0;
    }
}
