package sequentialinbox;

/** How many messages share a transaction. It grows while batches are fast, and shrinks if they fail or are slow (W37). */
final class BatchSize {
    /** A smaller batch costs more than its messages cost one by one. */
    static final int SMALLEST = 4;

    private static final long FAST_SINGLE_MILLIS = 50;
    private static final long FAST_BATCH_MILLIS = 150;
    private static final long SLOW_MILLIS = 200;

    private final int most;
    private double size;
    /** How often the size has fallen below the smallest since a batch has succeeded. */
    private int falls;
    private long generation;

    private BatchSize(double start, Options options) {
        most = options.batchSize();
        set(start);
    }

    static BatchSize forBroker(Options options) {
        return new BatchSize(SMALLEST, options);
    }

    /** Workers first see ten fast handlers, so that slow ones are spread over all of them. */
    static BatchSize forWorkers(Options options) {
        return new BatchSize(SMALLEST - 0.1, options);
    }

    /** Returns 1 instead of a size that is too small for a batch. */
    synchronized int get() {
        return size < SMALLEST ? 1 : (int) size;
    }

    /** How often the size was lowered. One stall hits all running batches, so those of an earlier generation only raise it. */
    synchronized long generation() {
        return generation;
    }

    synchronized boolean keepsFalling() {
        return falls >= 3;
    }

    synchronized void afterBatch(long beganIn, int count, long millis) {
        falls = 0;
        if (millis <= FAST_BATCH_MILLIS && count >= (int) size) set(size + 1);
        else if (beganIn == generation) set(fitting(count, millis));
    }

    synchronized void afterFailure(long beganIn, int count, long millis) {
        if (beganIn == generation) set(0.7 * fitting(count, millis));
    }

    synchronized void afterSingle(long millis) {
        var step = Math.max(0.0001, Math.scalb(0.01, -Math.max(0, falls - 1)));
        if (size < SMALLEST && millis <= FAST_SINGLE_MILLIS) set(size + step);
    }

    private double fitting(int count, long millis) {
        return millis > SLOW_MILLIS ? Math.min(size, (double) count * SLOW_MILLIS / millis) : size;
    }

    /** Without the rounding, ten steps from 3.9 would end just below 4. */
    private void set(double wanted) {
        if (size >= SMALLEST && wanted < SMALLEST) falls++;
        if (wanted < size) generation++;
        size = Math.max(1, Math.min(Math.round(wanted * 1e6) / 1e6, most));
    }
}
