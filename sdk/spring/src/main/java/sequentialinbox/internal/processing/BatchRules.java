package sequentialinbox.internal.processing;

import java.util.List;
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Session;
import sequentialinbox.internal.inbox.Time;

/** Lets a handler share its transaction only if the next one finds what it would find in one of its own (W34, W41). */
final class BatchRules {
    /**
     * Fails a batch, because a handler has done something that could have another result in a transaction of its own.
     * The exception's text quotes no payload, so it can be logged.
     */
    @SuppressWarnings("serial")
    static final class Unfit extends RuntimeException {
        Unfit(String deed) {
            super("a handler " + deed + ", so it is repeated outside of its batch");
        }
    }

    /** Rolls a batch back before its first handler. That is no failure, and says nothing about the batch's size. */
    @SuppressWarnings("serial")
    static final class MustBeStored extends RuntimeException {}

    /**
     * A batch has a lock_timeout of 20 ms. A handler that takes almost as long may have met it, and swallowed the
     * error.
     */
    private static final long SLOW_MILLIS = 18;

    private Unfit suspension;

    /** A batch of duplicates may have messages that must be stored, but no handler may get one. */
    static void checkMayRun(List<Delivery> deliveries, Calls.Taken taken) {
        for (int i = 0; i < deliveries.size(); i++) {
            if (deliveries.get(i).mustBeStored() && taken.flags().get(i)) throw new MustBeStored();
        }
    }

    /**
     * Throws, because a handler begins another transaction, as with REQUIRES_NEW. That one would not see the writes of the
     * batch's earlier handlers, and would commit its own writes twice if the batch were repeated.
     */
    void refuseSuspension() {
        suspension = new Unfit("suspends the transaction");
        throw suspension;
    }

    /** Throws unless the next handler may follow the one that has just returned. */
    void checkAfterHandler(Session session, Commit commit, long startedAt) {
        if (suspension != null) throw suspension;
        // If the handler has rolled back, the next handlers would write in a new transaction, in which the inbox has
        // not taken their messages.
        if (!session.isInTransaction()) throw new Unfit("has swallowed an SQL error, or ended its transaction");
        if (commit.hasWork()) throw new Unfit("leaves work for the commit, such as a callback or an optimistic lock");
        if (Time.since(startedAt) >= SLOW_MILLIS) throw new Unfit("takes " + SLOW_MILLIS + " ms or more");
    }
}
