package sequentialinbox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/** Processes the stored messages of one consumer, with one thread that polls and a pool of threads for the handlers. */
final class Worker {
    private static final Logger log = LoggerFactory.getLogger(Inbox.class);
    /** The most that inbox_poll returns. */
    private static final int MAX_MESSAGES = 10_000;

    private final Processor processor;
    private final Calls calls;
    private final int concurrency;
    private final Object polling;
    private final Thread.UncaughtExceptionHandler whenBroken;
    private final AtomicInteger busy = new AtomicInteger();
    private final Semaphore wakeUp = new Semaphore(0);
    private volatile Thread poller;
    private volatile boolean isRunning;

    Worker(Processor processor, int concurrency, Object polling, Thread.UncaughtExceptionHandler whenBroken) {
        this.processor = processor;
        this.calls = processor.calls();
        this.concurrency = concurrency;
        this.polling = polling;
        this.whenBroken = whenBroken;
    }

    String consumer() {
        return calls.consumer();
    }

    void start() {
        isRunning = true;
        var threads = new CustomizableThreadFactory("inbox-" + consumer() + "-");
        poller = threads.newThread(() -> run(Executors.newFixedThreadPool(concurrency, threads)));
        poller.setUncaughtExceptionHandler(whenBroken);
        poller.start();
    }

    void stop() {
        isRunning = false;
        wake();
    }

    void join() throws InterruptedException {
        if (poller != null) poller.join();
    }

    void wake() {
        if (wakeUp.availablePermits() == 0) wakeUp.release();
    }

    private void run(ExecutorService handlers) {
        try {
            try {
                while (isRunning) {
                    wakeUp.drainPermits();
                    if (!dispatch(handlers) && isRunning) wakeUp.tryAcquire(1, SECONDS);
                }
            } finally {
                handlers.shutdown();
            }
            handlers.awaitTermination(Long.MAX_VALUE, SECONDS);
        } catch (InterruptedException interrupted) {
            handlers.shutdownNow();
        }
    }

    /** Polls for the idle threads. Returns whether anything was due. */
    private boolean dispatch(ExecutorService handlers) throws InterruptedException {
        synchronized (polling) {
            try {
                var idle = Math.min(concurrency - busy.get(), MAX_MESSAGES);
                var due = idle > 0 && isRunning ? calls.poll(idle) : List.<Delivery>of();
                for (var delivery : due) {
                    if (!isRunning) {
                        calls.postpone(delivery, Duration.ZERO);
                        continue;
                    }
                    var done = new CountDownLatch(1);
                    busy.incrementAndGet();
                    handlers.execute(() -> handle(delivery, done));
                    if (delivery.isAlone()) done.await(calls.policy().lease().toMillis(), MILLISECONDS);
                }
                return !due.isEmpty();
            } catch (RuntimeException error) {
                calls.database().throwIfNotInstalled(error);
                log.warn("{}: cannot poll: {}", consumer(), Errors.describe(error));
                return false;
            }
        }
    }

    private void handle(Delivery delivery, CountDownLatch done) {
        try {
            processor.process(delivery);
        } catch (RuntimeException error) {
            log.warn("{}: message {} waits for its lease: {}", consumer(), delivery.message().id(), Errors.describe(error));
        } finally {
            busy.decrementAndGet();
            done.countDown();
            wake();
        }
    }
}
