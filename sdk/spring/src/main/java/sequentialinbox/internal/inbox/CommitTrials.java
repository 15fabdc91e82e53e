package sequentialinbox.internal.inbox;

import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import org.springframework.dao.TransientDataAccessException;

/**
 * Keeps sessions from piling up in the server while its synchronous standby does not answer (W40). When a COMMIT misses
 * its deadline, its connection is closed, but its session goes on waiting for the standby. After such a miss, only one
 * COMMIT at a time is therefore sent, the <em>trial</em>, until one succeeds. Other transactions wait for the trial for
 * a second, and then fail with {@link CommitWaits}.
 */
final class CommitTrials extends Patience {
    /** Another transaction's trial has not ended in time. This counts as an outage, but the connection is healthy. */
    @SuppressWarnings("serial")
    static final class CommitWaits extends TransientDataAccessException {
        CommitWaits() {
            super("an earlier COMMIT is still waiting, probably for the synchronous standby");
        }
    }

    /**
     * How long a transaction waits for another one's trial. A longer wait could outlast its message's lease or the
     * idle_in_transaction_session_timeout, and either would cost the message an attempt.
     */
    private static final long LONGEST_WAIT_MILLIS = 1000;

    private final AtomicReference<Session> onTrial = new AtomicReference<>();

    void awaitNoTrial() {
        await(() -> onTrial.get() == null);
    }

    /**
     * Waits until no trial is running. If the last COMMIT has missed its deadline, this session's becomes the trial.
     */
    void take(Session session) {
        await(() -> onTrial.compareAndSet(null, hasMissed() ? session : null));
    }

    void release(Session session) {
        onTrial.compareAndSet(session, null);
    }

    private static void await(BooleanSupplier mayProceed) {
        var startedAt = Time.now();
        while (!mayProceed.getAsBoolean()) {
            if (Time.since(startedAt) >= LONGEST_WAIT_MILLIS || Thread.currentThread().isInterrupted()) throw new CommitWaits();
            if (!Time.sleep(50)) Thread.currentThread().interrupt();
        }
    }
}
