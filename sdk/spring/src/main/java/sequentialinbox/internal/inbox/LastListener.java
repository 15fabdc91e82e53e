package sequentialinbox.internal.inbox;

import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Lets the starter act after all code of the application that Spring runs before a commit: the beforeCommit callbacks,
 * then the beforeCompletion callbacks, and then the transaction manager's listeners.
 */
public final class LastListener implements TransactionExecutionListener {
    /** A synchronization that this listener calls. */
    public interface Callback extends TransactionSynchronization {
        void afterAllCallbacks(TransactionExecution committing);
    }

    private static final TransactionExecutionListener INSTANCE = new LastListener();

    private LastListener() {}

    /**
     * Makes this the transaction manager's last listener. That is checked for each transaction, because the application
     * can add listeners at any time. The list is replaced and not changed, because other threads iterate over it.
     */
    @SuppressWarnings("ReferenceEquality") // there is one instance
    public static void addTo(AbstractPlatformTransactionManager manager) {
        TransactionExecutionListener last = null;
        for (var listener : manager.getTransactionExecutionListeners()) last = listener;
        if (last == INSTANCE) return;
        var listeners = new CopyOnWriteArrayList<>(manager.getTransactionExecutionListeners());
        listeners.remove(INSTANCE);
        listeners.add(INSTANCE);
        manager.setTransactionExecutionListeners(listeners);
    }

    @Override
    public void beforeCommit(TransactionExecution committing) {
        if (!TransactionSynchronizationManager.isSynchronizationActive()) return;
        for (var synchronization : TransactionSynchronizationManager.getSynchronizations()) {
            if (synchronization instanceof Callback callback) callback.afterAllCallbacks(committing);
        }
    }
}
