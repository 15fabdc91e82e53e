package sequentialinbox.internal.processing;

import java.sql.SQLException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import sequentialinbox.internal.inbox.Session;

/** The isolation level of a handler's transaction, and whether a part of the handler has asked for a stricter one. */
final class IsolationLevel {
    /** As JDBC numbers them. It is that of DEFAULT until it is known. */
    private int level;
    private IsolationRequests.TooWeak tooWeak;

    IsolationLevel(Isolation isolation) {
        level = isolation.value();
    }

    /**
     * The level was set by SQL, so Spring does not know it. A transaction manager with validateExistingTransaction needs
     * it to check the methods that join the transaction.
     */
    void tellSpring() {
        if (level != Isolation.DEFAULT.value()) TransactionSynchronizationManager.setCurrentTransactionIsolationLevel(level);
    }

    /** Throws if the transaction's level is weaker than the one that is asked for. */
    void require(String asker, TransactionDefinition asked, Session session) {
        try {
            if (level == Isolation.DEFAULT.value()) level = session.isolation();
        } catch (SQLException _) {
            return; // the asker's statements will fail too
        }
        if (level >= asked.getIsolationLevel()) return;
        tooWeak = new IsolationRequests.TooWeak(asker, asked.getIsolationLevel());
        throw tooWeak;
    }

    /** Returns what {@link #require} has thrown, or null. It fails the transaction, even if the handler has caught it. */
    IsolationRequests.TooWeak refusal() {
        return tooWeak;
    }

    void check() {
        if (tooWeak != null) throw tooWeak;
    }
}
