package sequentialinbox;

import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadFactory;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/** Threads that do not keep the JVM alive, because an abandoned handler may never end. */
final class Threads {
    static final Executor POOL = Executors.newCachedThreadPool(daemons("inbox-handler-"));

    private Threads() {}

    static ThreadFactory daemons(String prefix) {
        var threads = new CustomizableThreadFactory(prefix);
        threads.setDaemon(true);
        return threads;
    }
}
