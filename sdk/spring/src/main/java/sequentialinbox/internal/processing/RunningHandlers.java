package sequentialinbox.internal.processing;

import static java.util.concurrent.TimeUnit.SECONDS;
import static sequentialinbox.internal.inbox.Log.log;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.atomic.AtomicBoolean;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Threads;
import sequentialinbox.internal.inbox.Time;

/**
 * The messages whose handlers are running in this process (W21). If the server ends a handler's session, the handler
 * can go on running while the inbox hands out its message again. If that message were started again each time, one
 * handler that hangs would come to occupy every worker. This class also logs each handler that outlives its lease,
 * and ends each that has no timeout at the default limit.
 */
public final class RunningHandlers {
    /**
     * Identifies a message. The place is its database. The type is needed because in a sequence with declared types,
     * two messages can have the same id.
     */
    record Key(String place, String consumer, String type, String id) {}

    private record Run(Thread thread, long startedAt, Calls calls, Runnable expire, AtomicBoolean isReported,
        AtomicBoolean hasExpired) {}

    private final Map<Key, Run> runs = new ConcurrentHashMap<>();
    private ScheduledExecutorService watch;

    /**
     * Notes that this thread begins to handle the message. Throws if an earlier attempt at it is still running.
     *
     * @param expire ends the handler at the default limit
     */
    Key add(String place, Calls calls, Message message, Runnable expire) {
        var key = new Key(place, calls.consumer(), message.type(), message.id());
        var run = new Run(Thread.currentThread(), Time.now(), calls, expire, new AtomicBoolean(), new AtomicBoolean());
        var earlier = runs.putIfAbsent(key, run);
        if (earlier == null) return key;
        var error = new IllegalStateException(
            "the handler of an earlier attempt is still running in the thread " + earlier.thread.getName());
        error.setStackTrace(earlier.thread.getStackTrace());
        throw error;
    }

    void remove(Key key) {
        runs.remove(key);
    }

    public synchronized void startWatching() {
        if (watch != null) return;
        watch = Executors.newSingleThreadScheduledExecutor(Threads.daemons("inbox-leases-"));
        var _ = watch.scheduleWithFixedDelay(() -> check(Time.now()), 1, 1, SECONDS);
    }

    public synchronized void stopWatching() {
        if (watch != null) watch.shutdown();
        watch = null;
    }

    void check(long now) {
        runs.forEach((key, run) -> {
            var millis = now - run.startedAt;
            var policy = run.calls.policy();
            if (millis > policy.lease().toMillis() && !run.isReported.getAndSet(true)) {
                log.warn("{}: the handler of message {} has outlived its lease in the thread {}",
                    key.consumer, key.id, run.thread.getName());
            }
            // A timeout is watched by the handler's caller. Ending a transaction can block if its server has vanished.
            if (policy.timeout() == null && millis > run.calls.handlerLimit().toMillis() && !run.hasExpired.getAndSet(true)) {
                Threads.POOL.execute(run.expire);
            }
        });
    }
}
