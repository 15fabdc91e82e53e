package sequentialinbox.internal.consumer;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.jdbc.DataSourceUnwrapper;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import sequentialinbox.internal.inbox.Database;
import sequentialinbox.internal.inbox.HikariInternals;
import sequentialinbox.internal.inbox.PgjdbcInternals;
import sequentialinbox.internal.inbox.Threads;
import sequentialinbox.internal.processing.CallersTransaction;
import sequentialinbox.internal.processing.Commit;
import sequentialinbox.internal.processing.HibernateInternals;
import sequentialinbox.internal.processing.RunningHandlers;
import sequentialinbox.internal.processing.Telemetry;
import sequentialinbox.internal.workers.Workers;
import sequentialinbox.internal.workers.WorkersLifecycle;

/** What all consumers of one inbox share. It starts and stops with the application. */
public final class Shared {
    final RunningHandlers running = new RunningHandlers();
    final Listeners listeners = new Listeners();
    final Telemetry telemetry = new Telemetry();
    final CallersTransaction caller;
    final Source source;
    private final Database database;
    private final WorkersLifecycle lifecycle;

    public Shared(Database database, Source source) {
        BootVersion.check(SpringBootVersion.getVersion());
        PgjdbcInternals.check();
        HikariInternals.check();
        if (Commit.HAS_HIBERNATE) HibernateInternals.check();
        this.database = database;
        this.source = source;
        caller = new CallersTransaction(database);
        lifecycle = new WorkersLifecycle(database);
        Threads.prepare();
    }

    public void configure(boolean hasWorkers, BeanFactory beans) {
        lifecycle.setEnabled(hasWorkers);
        telemetry.use(beans);
    }

    public Database database() {
        return database;
    }

    public WorkersLifecycle lifecycle() {
        return lifecycle;
    }

    /** Whether the caller's thread can choose the database, which need not be that of the workers. */
    boolean isRouting() {
        return DataSourceUnwrapper.unwrap(database.transactions().dataSource(), AbstractRoutingDataSource.class) != null;
    }

    public void start() {
        lifecycle.start();
        listeners.setStopping(false);
        running.startWatching();
    }

    public void stop() {
        beginStop();
        finishStop();
    }

    /**
     * Spring stops a bean in this way. It waits for the callback only for spring.lifecycle.timeout-per-shutdown-phase, and
     * then closes the pool. Workers with a longer shutdownTimeout could then no longer give their messages back, so this
     * method waits for those workers before it returns.
     */
    public void stop(Runnable whenStopped) {
        beginStop();
        lifecycle.join(Workers::hasDeadline);
        new Thread(() -> {
            finishStop();
            whenStopped.run();
        }, "inbox-stop").start();
    }

    private void beginStop() {
        listeners.setStopping(true);
        lifecycle.stop();
    }

    private void finishStop() {
        lifecycle.join(_ -> true);
        running.stopWatching();
    }

    public void close() {
        listeners.close();
    }
}
