package sequentialinbox.internal.workers;

import static sequentialinbox.internal.inbox.Log.log;

import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;
import sequentialinbox.Inbox.Handler;
import sequentialinbox.internal.inbox.Database;
import sequentialinbox.internal.inbox.Time;
import sequentialinbox.internal.processing.Processor;

/** Starts and stops the workers of all consumers with the application. */
public final class WorkersLifecycle {
    /**
     * The instances that are running. An application can have several Inbox objects for one database, and a consumer's
     * name must have the same handler in all of them.
     */
    private static final Set<WorkersLifecycle> RUNNING = ConcurrentHashMap.newKeySet();

    private final Database database;
    private final List<Workers> all = new CopyOnWriteArrayList<>();
    private volatile ApplicationEventPublisher events = _ -> {};
    private volatile boolean isEnabled = true;
    private volatile boolean isRunning;

    public WorkersLifecycle(Database database) {
        this.database = database;
    }

    public void reportTo(ApplicationEventPublisher events) {
        this.events = events;
    }

    public void setEnabled(boolean isEnabled) {
        this.isEnabled = isEnabled;
    }

    public synchronized void add(Processor processor, int concurrency) {
        checkOnlyHandler(processor);
        var startsNow = isRunning && isEnabled;
        if (startsNow) database.checkCanPoll();
        var workers = new Workers(processor, concurrency);
        all.add(workers);
        if (startsNow) workers.start(this::reportBroken);
    }

    public synchronized void start() {
        if (isRunning) return;
        all.forEach(it -> checkOnlyHandler(it.processor()));
        if (isEnabled && !all.isEmpty()) database.checkCanPoll();
        isRunning = true;
        RUNNING.add(this);
        all.replaceAll(Workers::successor);
        started().forEach(it -> it.start(this::reportBroken));
    }

    /** Throws if another handler works under this consumer's name, because each would poll the other's messages. */
    private void checkOnlyHandler(Processor processor) {
        var name = processor.calls().consumer();
        var others = RUNNING.stream().filter(it -> it.database.isSameInbox(database));
        var isOnly = Stream.concat(Stream.of(this), others).flatMap(it -> it.named(name))
            .allMatch(it -> isSame(it.processor().handler(), processor.handler()));
        Assert.state(isOnly, () -> "another handler already works for the consumer \"" + name + "\": give each its own"
            + " name, or use one handler that dispatches by the message's type");
    }

    /**
     * Each evaluation of a lambda can make a new object. Two of them count as the same handler if they have the same
     * class, and have captured equal values.
     */
    private static boolean isSame(Handler one, Handler other) {
        if (one.equals(other)) return true;
        var type = one.getClass();
        if (type != other.getClass() || type.getSuperclass() != Object.class) return false;
        return Stream.of(type.getDeclaredFields()).allMatch(it -> it.trySetAccessible()
            && Objects.equals(ReflectionUtils.getField(it, one), ReflectionUtils.getField(it, other)));
    }

    /** The workers that should be alive. */
    public Stream<Workers> started() {
        return isRunning && isEnabled ? all.stream() : Stream.empty();
    }

    public void stop() {
        synchronized (this) {
            isRunning = false;
            RUNNING.remove(this);
            all.forEach(Workers::stop);
        }
        log.info("stopping");
    }

    /** Waits until these workers have ended. */
    public void join(Predicate<Workers> which) {
        try {
            for (var workers : all) {
                if (which.test(workers)) workers.join();
            }
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }

    public boolean isRunning() {
        return isRunning;
    }

    public boolean has(Processor processor) {
        return all.stream().anyMatch(it -> it.processor() == processor);
    }

    public boolean isAlive(Processor processor) {
        return all.stream().anyMatch(it -> it.processor() == processor && it.isAlive());
    }

    /** The workers of every consumer with this name. */
    public Stream<Workers> named(String consumer) {
        return all.stream().filter(it -> it.consumer().equals(consumer));
    }

    /**
     * Processes stored messages in this thread until none is due. A handler that postpones its message by 0 wants it
     * again at once, but the shortest delay is 100 ms, so this also waits for such messages.
     */
    public void drain(Processor processor) {
        try {
            while (true) {
                var polledAt = Time.now();
                if (processNext(processor)) continue;
                if (polledAt >= processor.shortDelaysEndAt()) return;
                Thread.sleep(Math.max(0, processor.shortDelaysEndAt() - Time.now()));
            }
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }

    private static boolean processNext(Processor processor) throws InterruptedException {
        var calls = processor.calls();
        var due = Gate.OF_PROCESS.poll(
            () -> calls.poll(1, 1), suspect -> calls.giveBack(suspect.getFirst()), calls.policy().lease(), () -> true);
        if (due.isEmpty()) return false;
        try {
            processor.process(due.getFirst(), null);
            return true;
        } finally {
            Gate.OF_PROCESS.open(due.getFirst());
        }
    }

    /**
     * The thread that polls has died, so no message is retried any more. The application's other threads go on, so its
     * liveness state must ask for the restart.
     */
    private void reportBroken(Thread poller, Throwable error) {
        log.error("the workers of {} have stopped", poller.getName(), error);
        AvailabilityChangeEvent.publish(events, error, LivenessState.BROKEN);
    }
}
