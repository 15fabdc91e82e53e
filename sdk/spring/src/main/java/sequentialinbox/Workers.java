package sequentialinbox;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.ApplicationEventPublisher;

/** Starts and stops the workers of all consumers with the application. */
final class Workers {
    private static final Logger log = LoggerFactory.getLogger(Inbox.class);

    private final Database database;
    private final List<Worker> all = new CopyOnWriteArrayList<>();
    private volatile ApplicationEventPublisher events = event -> {};
    private volatile boolean isRunning;

    Workers(Database database) {
        this.database = database;
    }

    void reportTo(ApplicationEventPublisher events) {
        this.events = events;
    }

    synchronized void add(Processor processor, int concurrency) {
        if (isRunning) database.checkInstalled();
        var worker = new Worker(processor, concurrency);
        all.add(worker);
        if (isRunning) worker.start(this::reportBroken);
    }

    synchronized void start() {
        if (isRunning) return;
        if (!all.isEmpty()) database.checkInstalled();
        isRunning = true;
        all.replaceAll(Worker::successor);
        all.forEach(it -> it.start(this::reportBroken));
    }

    void stop() {
        synchronized (this) {
            isRunning = false;
            all.forEach(Worker::stop);
        }
        log.info("stopping");
    }

    /** Waits until these workers have ended. */
    void join(Predicate<Worker> which) {
        try {
            for (var worker : all) {
                if (which.test(worker)) worker.join();
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    boolean isRunning() {
        return isRunning;
    }

    boolean isAlive(Processor processor) {
        return all.stream().anyMatch(it -> it.processor() == processor && it.isAlive());
    }

    /** Those of every consumer with this name. */
    Stream<Worker> named(String consumer) {
        return all.stream().filter(it -> it.processor().calls().consumer().equals(consumer));
    }

    /** A handler that postpones by 0 has asked for its message at once, so this waits for that one. */
    void drain(Processor processor) {
        try {
            while (true) {
                var polledAt = Time.now();
                if (processNext(processor)) continue;
                if (polledAt >= processor.shortDelaysEndAt()) return;
                Thread.sleep(Math.max(0, processor.shortDelaysEndAt() - Time.now()));
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static boolean processNext(Processor processor) throws InterruptedException {
        var calls = processor.calls();
        var due = Gate.OF_PROCESS.poll(
            () -> calls.poll(1, 1), suspect -> calls.giveBack(suspect.get(0), true), calls.policy().lease(), () -> true);
        if (due.isEmpty()) return false;
        try {
            processor.process(due.get(0), null);
            return true;
        } finally {
            Gate.OF_PROCESS.open(due.get(0));
        }
    }

    /** Nothing is retried any more, so the application needs a restart, although its other threads go on. */
    private void reportBroken(Thread poller, Throwable error) {
        log.error("the worker {} has stopped", poller.getName(), error);
        AvailabilityChangeEvent.publish(events, error, LivenessState.BROKEN);
    }
}
