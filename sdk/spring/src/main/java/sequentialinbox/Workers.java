package sequentialinbox;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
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
    /** Held from a poll until its "alone" message is handled: a crash counts against all of those that we hold. */
    private final Object polling = new Object();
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
        var worker = new Worker(processor, concurrency, polling, this::reportBroken);
        all.add(worker);
        if (isRunning) worker.start();
    }

    synchronized void start() {
        if (isRunning) return;
        if (!all.isEmpty()) database.checkInstalled();
        isRunning = true;
        all.forEach(Worker::start);
    }

    /** Waits for the running handlers. */
    void stop() {
        synchronized (this) {
            isRunning = false;
            all.forEach(Worker::stop);
        }
        log.info("stopping");
        try {
            for (var worker : all) worker.join();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    boolean isRunning() {
        return isRunning;
    }

    void wake(String consumer) {
        for (var worker : all) {
            if (worker.consumer().equals(consumer)) worker.wake();
        }
    }

    void drain(Processor processor) {
        synchronized (polling) {
            var calls = processor.calls();
            for (var due = calls.poll(1); !due.isEmpty(); due = calls.poll(1)) processor.process(due.get(0));
        }
    }

    /** Nothing is retried any more, so the application needs a restart, although its other threads go on. */
    private void reportBroken(Thread poller, Throwable error) {
        log.error("the worker {} has stopped", poller.getName(), error);
        AvailabilityChangeEvent.publish(events, error, LivenessState.BROKEN);
    }
}
