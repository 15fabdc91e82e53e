package sequentialinbox;

import static java.util.concurrent.TimeUnit.SECONDS;
import static sequentialinbox.Log.log;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import sequentialinbox.Inbox.Message;

/**
 * The messages whose handlers run in this process. A handler can outlive its session, and its message is then taken
 * again. If it were started again, one message that hangs would occupy every worker.
 */
final class RunningHandlers {
    /** In a sequence with declared types, two messages can have the same id. */
    record Key(String place, String consumer, String type, String id) {}

    private record Run(Thread thread, long startedAt, Duration lease, boolean isReported) {
        boolean isOverdue() {
            return Time.since(startedAt) > lease.toMillis();
        }

        Run reported() {
            return new Run(thread, startedAt, lease, true);
        }
    }

    private final Map<Key, Run> runs = new ConcurrentHashMap<>();
    private ScheduledExecutorService watch;

    /** Throws if the message is still running. */
    Key add(String place, Calls calls, Message message) {
        var key = new Key(place, calls.consumer(), message.type(), message.id());
        var earlier = runs.putIfAbsent(key, new Run(Thread.currentThread(), Time.now(), calls.policy().lease(), false));
        if (earlier == null) return key;
        var error = new IllegalStateException(
            "the handler of an earlier attempt is still running in the thread " + earlier.thread.getName());
        error.setStackTrace(earlier.thread.getStackTrace());
        throw error;
    }

    void remove(Key key) {
        runs.remove(key);
    }

    synchronized void startWatching() {
        if (watch != null) return;
        watch = Executors.newSingleThreadScheduledExecutor(Threads.daemons("inbox-leases-"));
        var unused = watch.scheduleWithFixedDelay(this::reportOverdue, 1, 1, SECONDS);
    }

    synchronized void stopWatching() {
        if (watch != null) watch.shutdown();
        watch = null;
    }

    private void reportOverdue() {
        runs.forEach((key, run) -> {
            if (run.isReported || !run.isOverdue() || !runs.replace(key, run, run.reported())) return;
            log.warn("{}: the handler of message {} has outlived its lease in the thread {}",
                key.consumer, key.id, run.thread.getName());
        });
    }
}
