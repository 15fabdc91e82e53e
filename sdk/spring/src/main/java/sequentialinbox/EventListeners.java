package sequentialinbox;

import java.util.List;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Runs a handler's BEFORE_COMMIT listeners when it ends, instead of at the end of its batch. By then, the entities that
 * its events carry would be detached, and a listener's change to one of them would be lost.
 *
 * <p>Other synchronizations stay with the batch: many are registered once, and collect work until the commit.
 */
final class EventListeners {
    /** Spring registers a synchronization for each event and listener. Its class is not public. */
    private static final String PACKAGE = TransactionalEventListener.class.getPackageName();

    /** What is left of such a synchronization: the phases after the commit. */
    private record Rest(TransactionSynchronization event) implements TransactionSynchronization {
        @Override
        public int getOrder() {
            return event.getOrder();
        }

        @Override
        public void afterCompletion(int status) {
            event.afterCompletion(status);
        }
    }

    private EventListeners() {}

    static void runBeforeCommit() {
        var events = registered().stream().filter(EventListeners::isEvent).toList();
        if (events.isEmpty()) return;
        events.forEach(it -> it.beforeCommit(false));
        var all = registered();
        TransactionSynchronizationManager.clearSynchronization();
        TransactionSynchronizationManager.initSynchronization();
        all.forEach(it -> TransactionSynchronizationManager.registerSynchronization(isEvent(it) ? new Rest(it) : it));
    }

    private static List<TransactionSynchronization> registered() {
        return TransactionSynchronizationManager.getSynchronizations();
    }

    private static boolean isEvent(TransactionSynchronization callback) {
        return callback.getClass().getPackageName().equals(PACKAGE);
    }
}
