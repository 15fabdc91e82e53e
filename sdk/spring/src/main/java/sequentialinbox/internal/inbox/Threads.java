package sequentialinbox.internal.inbox;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadFactory;
import java.util.function.Supplier;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * Daemon threads, which do not keep the JVM alive, because a handler that was abandoned at its timeout may never end.
 */
public final class Threads {
    private static final ThreadFactory HANDLERS = daemons("inbox-handler-");
    /**
     * Creates the pool's threads. If a caller created one, it would keep that caller's InheritableThreadLocal values, such
     * as a tenant, for the handlers of all later callers.
     */
    private static final Executor PARENT = Executors.newSingleThreadExecutor(daemons("inbox-threads-"));
    public static final Executor POOL = Executors.newCachedThreadPool(task -> apartFromCaller(() -> HANDLERS.newThread(task)));

    private Threads() {}

    /** Starts the parent thread, so that handlers inherit the values of the application's start, as the workers do. */
    public static void prepare() {
        PARENT.execute(() -> {});
    }

    /** Runs short work in the parent thread, which has the thread-local values of a new worker. */
    public static <T> T apartFromCaller(Supplier<T> work) {
        return CompletableFuture.supplyAsync(work, PARENT).join();
    }

    /**
     * Runs a handler in the pool, with its caller's class loader. The pool outlives an application, so after a restart
     * by Spring Boot's devtools, its threads would load the classes of the first one.
     */
    public static void startHandler(Runnable work) {
        var loader = Thread.currentThread().getContextClassLoader();
        POOL.execute(() -> {
            Thread.currentThread().setContextClassLoader(loader);
            work.run();
        });
    }

    public static ThreadFactory daemons(String prefix) {
        var threads = new CustomizableThreadFactory(prefix);
        threads.setDaemon(true);
        return threads;
    }
}
