package sequentialinbox.internal.processing;

import java.util.function.Supplier;
import org.springframework.jdbc.core.ConnectionCallback;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import sequentialinbox.internal.inbox.Database;
import sequentialinbox.internal.inbox.PgjdbcInternals;
import sequentialinbox.internal.inbox.Pools;

/** The application's own transaction, which may be open when it calls the inbox. */
public record CallersTransaction(Database database) {
    private static final boolean IS_TEST =
        ClassUtils.isPresent("org.springframework.test.context.TestContext", CallersTransaction.class.getClassLoader());
    private static final String ADVICE = ": leave @Transactional off this test, or call only putInTransaction";

    /**
     * Runs the work in the caller's transaction. If the work fails, the transaction is marked rollback-only: a caller
     * that caught the error would otherwise commit, and PostgreSQL would roll back while the driver reports success.
     * The work returns what to run after the commit.
     */
    public void join(Supplier<Runnable> work) {
        // PROPAGATION_MANDATORY does not check enough: in an AFTER_COMMIT listener, the transaction manager would still
        // find the transaction that has ended.
        Assert.state(isOpen(), "putInTransaction needs an active transaction of the inbox's DataSource");
        var mandatory = new DefaultTransactionDefinition(TransactionDefinition.PROPAGATION_MANDATORY);
        var afterCommit = new TransactionTemplate(database.transactions().manager(), mandatory).execute(_ -> work.get());
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                afterCommit.run();
            }
        });
    }

    /**
     * Throws if a new transaction would wait for the caller's for ever. That happens in a {@code @Transactional} test
     * that has called inbox_reset() or declared a sequence, or that holds the pool's only connection. PostgreSQL cannot
     * see that deadlock, because the caller waits in Java. On a SingleConnectionDataSource, the new transaction would
     * instead commit the caller's. The check costs a round trip, so it runs only if Spring's test framework is on the
     * class path.
     */
    public void checkNotBlocking() {
        if (!IS_TEST || !isOpen() || HandlerTransaction.current().isPresent()) return;
        ConnectionCallback<Boolean> hasBegun = it -> new PgjdbcInternals(it).isInTransaction();
        var isBlocking = database.jdbc().execute(hasBegun) && database.jdbc().queryForObject("""
            SELECT EXISTS (
                SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation = to_regclass(?)
                    AND mode IN ('ShareRowExclusiveLock', 'AccessExclusiveLock'))""",
            Boolean.class, database.qualified("sequence_instance"));
        Assert.state(!isBlocking, "this call needs a transaction of its own, but the caller's has locked the inbox" + ADVICE);
        Assert.state(!Pools.hasOneConnection(database.transactions().dataSource()),
            "this call needs a transaction of its own, but the caller's has the pool's only connection" + ADVICE);
    }

    /** Throws if the caller has a tenant of Hibernate that the message's handler would not have at each attempt. */
    public void checkTenant() {
        if (Commit.HAS_HIBERNATE) TenantConnections.checkCaller(database.transactions().manager());
    }

    private boolean isOpen() {
        return TransactionSynchronizationManager.isSynchronizationActive()
            && TransactionSynchronizationManager.isActualTransactionActive()
            && TransactionSynchronizationManager.hasResource(database.transactions().dataSource());
    }
}
