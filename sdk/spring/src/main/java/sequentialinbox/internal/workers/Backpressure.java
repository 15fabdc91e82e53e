package sequentialinbox.internal.workers;

import java.util.function.BooleanSupplier;
import sequentialinbox.internal.inbox.Options;
import sequentialinbox.internal.inbox.Time;

/**
 * Slows down the thread that reads from the broker while the workers clear a backlog of stored messages (W31). A
 * message that is stored and polled costs several times as much as one that is processed on arrival. While a context
 * has a backlog, its new messages are stored too, so a reader at full speed would keep the workers behind for good.
 */
final class Backpressure {
    private static final long STEP_MILLIS = 100;

    private final int mostCredits;
    private final BooleanSupplier areWorkersBusy;
    /**
     * The workers earn one credit for each message that they finish, and the reader spends two for each that it stores.
     */
    private int credits;
    /**
     * The reader waits only until this time, which is shortly after the workers have last finished a message. Workers
     * that finish nothing are stuck, and waiting would not help them.
     */
    private long appliesUntil = Long.MIN_VALUE;

    Backpressure(Options options, BooleanSupplier areWorkersBusy) {
        mostCredits = Math.max(100, 2 * options.batchSize());
        this.areWorkersBusy = areWorkersBusy;
    }

    synchronized void onFinished(int count) {
        credits = Math.min(credits + count, mostCredits);
        appliesUntil = Time.now() + STEP_MILLIS;
        notifyAll();
    }

    /** Makes a waiting reader check again whether the workers are busy. Call it when they may have become idle. */
    synchronized void wake() {
        notifyAll();
    }

    /**
     * Makes the reader wait until the workers have finished two messages for each one that it has stored, or until they
     * are idle. It waits for at most 100 ms for each stored message, and for at most a second in all.
     */
    synchronized void yieldFor(int stored) {
        if (Time.now() > appliesUntil) return;
        var until = Time.now() + STEP_MILLIS * Math.min(stored, 10);
        var owed = 2L * stored;
        try {
            while (areWorkersBusy.getAsBoolean()) {
                var paid = (int) Math.min(credits, owed);
                credits -= paid;
                owed -= paid;
                var left = until - Time.now();
                if (owed == 0 || left <= 0) return;
                wait(left);
            }
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }
}
