package sequentialinbox;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import sequentialinbox.HandlerTransaction.Result;

/**
 * Lets the handlers that have asked for a stricter isolation level run one after the other for a while after two
 * serialization failures in a row. Those that change the same row would otherwise keep failing each other, until an
 * unlucky message is a dead letter. A single failure can be chance, and must not cost the concurrency.
 *
 * <p>The wait for a turn is short, so that neither a slow handler nor one that calls its own consumer can hold up the
 * others for long.
 */
final class Turns {
    private static final long AFTER_CONFLICT_MILLIS = 10_000;
    private static final long LONGEST_WAIT_SECONDS = 2;

    private final ReentrantLock turn = new ReentrantLock(true);
    private volatile long endsAt = Long.MIN_VALUE;
    private volatile boolean hasConflicted;

    Result run(Supplier<Result> transaction) {
        var hasTurn = Time.now() < endsAt && awaitTurn();
        try {
            var result = transaction.get();
            if (Errors.hasSqlstate(result.error(), "40001")) {
                if (hasConflicted) endsAt = Time.now() + AFTER_CONFLICT_MILLIS;
                hasConflicted = true;
            } else if (result.isCommitted()) {
                hasConflicted = false;
            }
            return result;
        } finally {
            if (hasTurn) turn.unlock();
        }
    }

    private boolean awaitTurn() {
        try {
            return turn.tryLock(LONGEST_WAIT_SECONDS, SECONDS);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
