package sequentialinbox.internal.processing;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.Time;

/**
 * Lets the handlers that have asked for a stricter isolation level run one after the other for a while after
 * serialization failures. Those that change the same row would otherwise keep failing each other, until an unlucky
 * message is a dead letter.
 *
 * <p>The wait for a turn is short, so that neither a slow handler nor one that calls its own consumer can hold up the
 * others for long.
 */
final class Turns {
    /** Failures that lie further apart can be chance, and must not cost the concurrency. Each conflict also has a winner. */
    private static final long MOST_SUCCESSES_BETWEEN = 2;
    private static final long AFTER_CONFLICT_MILLIS = 10_000;
    private static final long LONGEST_WAIT_SECONDS = 2;

    private final ReentrantLock turn = new ReentrantLock(true);
    private volatile long endsAt = Long.MIN_VALUE;
    private final AtomicLong successesSinceConflict = new AtomicLong(MOST_SUCCESSES_BETWEEN + 1);

    Result run(Supplier<Result> transaction) {
        var hasTurn = Time.now() < endsAt && awaitTurn();
        try {
            var result = transaction.get();
            if (Errors.hasSqlstate(result.error(), "40001")) {
                if (successesSinceConflict.getAndSet(0) <= MOST_SUCCESSES_BETWEEN) endsAt = Time.now() + AFTER_CONFLICT_MILLIS;
            } else if (result.isCommitted()) {
                successesSinceConflict.incrementAndGet();
            }
            return result;
        } finally {
            if (hasTurn) turn.unlock();
        }
    }

    private boolean awaitTurn() {
        try {
            return turn.tryLock(LONGEST_WAIT_SECONDS, SECONDS);
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
