package sequentialinbox;

import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import org.springframework.dao.TransientDataAccessException;

/** Each abandoned COMMIT leaves a session that waits for the standby, so after a miss, only one at a time is tried (W40). */
final class CommitTrials extends Patience {
    /** An outage, but the connection is healthy. */
    @SuppressWarnings("serial")
    static final class CommitWaits extends TransientDataAccessException {
        CommitWaits() {
            super("an earlier COMMIT is still waiting, probably for the synchronous standby");
        }
    }

    /** A longer wait could outlast a lease or the idle_in_transaction_session_timeout, which uses an attempt. */
    private static final long LONGEST_WAIT_MILLIS = 1000;

    private final AtomicReference<Session> onTrial = new AtomicReference<>();

    void awaitNoTrial() {
        await(() -> onTrial.get() == null);
    }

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
