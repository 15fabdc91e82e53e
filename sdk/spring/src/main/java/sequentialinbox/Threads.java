package sequentialinbox;

import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadFactory;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * Daemon threads, which do not keep the JVM alive, because a handler that was abandoned at its timeout may never end.
 */
final class Threads {
    static final Executor POOL = Executors.newCachedThreadPool(daemons("inbox-handler-"));

    private Threads() {}

    static ThreadFactory daemons(String prefix) {
        var threads = new CustomizableThreadFactory(prefix);
        threads.setDaemon(true);
        return threads;
    }
}
