package sequentialinbox.internal.processing;

import sequentialinbox.internal.inbox.Options;

/**
 * How many messages share a transaction. The size grows while batches are fast, and shrinks if they fail or are slow
 * (W37). It is a fraction, so that it can grow in small steps while messages run one by one.
 */
public final class BatchSize {
    /** Below this size, messages run one by one, because a smaller batch would cost more than that. */
    static final int SMALLEST = 4;

    private static final long FAST_SINGLE_MILLIS = 50;
    private static final long FAST_BATCH_MILLIS = 150;
    private static final long SLOW_MILLIS = 200;

    private final int most;
    private double size;
    /** How often the size has fallen below {@link #SMALLEST} since the last batch that has succeeded. */
    private int falls;
    private long generation;

    private BatchSize(double start, Options options) {
        most = options.batchSize();
        set(start);
    }

    public static BatchSize forBroker(Options options) {
        return new BatchSize(SMALLEST, options);
    }

    /**
     * Workers start just below the smallest batch, and reach it after ten fast handlers. If the handlers are slow, each
     * worker thus keeps getting one message at a time, and all of them are busy.
     */
    public static BatchSize forWorkers(Options options) {
        return new BatchSize(SMALLEST - 0.1, options);
    }

    /** Returns 1 instead of a size that is too small for a batch. */
    public synchronized int get() {
        return size < SMALLEST ? 1 : (int) size;
    }

    /**
     * Counts how often the size was lowered. A batch notes this number at its start, and passes it as {@code beganIn}
     * at its end. One stall of the database slows down all running batches, but should lower the size only once, so a
     * batch that began in an earlier generation can only raise the size.
     */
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

    /**
     * A fast message that has run by itself moves the size a step towards batches. The step is halved with each further
     * fall, so that handlers which keep failing in batches are seldom tried in one.
     */
    synchronized void afterSingle(long millis) {
        var step = Math.max(0.0001, Math.scalb(0.01, -Math.max(0, falls - 1)));
        if (size < SMALLEST && millis <= FAST_SINGLE_MILLIS) set(size + step);
    }

    private double fitting(int count, long millis) {
        return millis > SLOW_MILLIS ? Math.min(size, (double) count * SLOW_MILLIS / millis) : size;
    }

    /** The size is rounded, because ten floating-point steps of 0.01 from 3.9 would otherwise end just below 4. */
    private void set(double wanted) {
        if (size >= SMALLEST && wanted < SMALLEST) falls++;
        if (wanted < size) generation++;
        size = Math.clamp(Math.round(wanted * 1e6) / 1e6, 1, most);
    }
}
