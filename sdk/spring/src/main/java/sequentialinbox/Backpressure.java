package sequentialinbox;

import java.util.function.BooleanSupplier;

/**
 * Makes the broker's reader store messages more slowly than busy workers drain them (W31). A stored message costs several
 * times as much as one that runs directly, so a reader at full speed would keep the workers behind for good.
 */
final class Backpressure {
    private static final long STEP_MILLIS = 100;

    private final int mostCredits;
    private final BooleanSupplier areWorkersBusy;
    /** One for each message that the workers have finished. */
    private int credits;
    /** Workers that finish nothing are stuck, and waiting would not help them. */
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

    /** Call it when the workers may have become idle. */
    synchronized void wake() {
        notifyAll();
    }

    /** Waits until the workers have finished two messages for each of these, or are idle, but not for long. */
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
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
