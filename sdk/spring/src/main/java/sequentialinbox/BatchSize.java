package sequentialinbox;

/** How many messages share a transaction. It grows while batches are fast, and shrinks if they fail or are slow (W37). */
final class BatchSize {
    /** A smaller batch costs more than its messages cost one by one. */
    static final int SMALLEST = 4;

    private static final long FAST_MILLIS = 50;
    private static final long SLOW_MILLIS = 200;

    private final int most;
    private int hundredths;

    private BatchSize(int hundredths, Options options) {
        most = options.batchSize() * 100;
        set(hundredths);
    }

    static BatchSize forBroker(Options options) {
        return new BatchSize(SMALLEST * 100, options);
    }

    /** Workers first see ten fast handlers, so that slow ones are spread over all of them. */
    static BatchSize forWorkers(Options options) {
        return new BatchSize(SMALLEST * 100 - 10, options);
    }

    /** Returns 1 instead of a size that is too small for a batch. */
    synchronized int get() {
        return hundredths < SMALLEST * 100 ? 1 : hundredths / 100;
    }

    synchronized void afterBatch(int count, long millis) {
        if (millis > SLOW_MILLIS) {
            set(Math.min(hundredths, 100.0 * count * SLOW_MILLIS / millis));
        } else if (millis <= FAST_MILLIS && count >= hundredths / 100) {
            set(hundredths + 100);
        }
    }

    synchronized void afterFailure() {
        set(hundredths * 0.7);
    }

    synchronized void afterSingle(long millis) {
        if (hundredths < SMALLEST * 100 && millis <= FAST_MILLIS) set(hundredths + 1);
    }

    private void set(double wanted) {
        hundredths = (int) Math.max(100, Math.min(wanted, most));
    }
}
