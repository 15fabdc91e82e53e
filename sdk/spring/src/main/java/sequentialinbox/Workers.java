package sequentialinbox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static sequentialinbox.Log.log;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.PriorityQueue;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;
import sequentialinbox.Inbox.Outcome;

/**
 * One call of {@link Inbox.Consumer#work}: a thread that polls, and a pool of threads for the handlers. It can be started
 * once.
 */
final class Workers {
    /** A poll skips a context that the broker's reader has locked for a moment, so an empty one proves little (W19). */
    private static final long FIRST_WAIT_MILLIS = 10;
    /** Without runs, one busy context would need a poll for each message. */
    private static final int MIN_PER_CONTEXT = 4;

    private final Processor processor;
    private final Calls calls;
    private final int concurrency;
    private final BatchSize size;
    private final Leases leases;
    private final Backpressure backpressure;
    private final Set<Share> shares = ConcurrentHashMap.newKeySet();
    private final Semaphore wakeUp = new Semaphore(0);
    private final CountDownLatch stop = new CountDownLatch(1);
    private volatile Thread poller;
    private volatile boolean isWorking;
    private volatile boolean wasAnyDue;
    private volatile long waitMillis = FIRST_WAIT_MILLIS;
    private volatile long lastFinishedAt = Time.now();
    private volatile long cancelsAt = Long.MAX_VALUE;

    Workers(Processor processor, int concurrency) {
        this.processor = processor;
        this.concurrency = concurrency;
        calls = processor.calls();
        size = BatchSize.forWorkers(calls.options());
        leases = new Leases(calls);
        backpressure = new Backpressure(calls.options(), () -> isWorking && (wasAnyDue || !shares.isEmpty()));
    }

    Workers successor() {
        return new Workers(processor, concurrency);
    }

    Processor processor() {
        return processor;
    }

    String consumer() {
        return calls.consumer();
    }

    void start(Thread.UncaughtExceptionHandler whenBroken) {
        isWorking = true;
        var threads = new CustomizableThreadFactory("inbox-" + calls.consumer() + "-");
        poller = threads.newThread(() -> run(Executors.newFixedThreadPool(concurrency, threads)));
        poller.setUncaughtExceptionHandler(whenBroken);
        poller.start();
    }

    void stop() {
        var timeout = calls.options().shutdownTimeout();
        if (timeout != null && isWanted()) cancelsAt = Time.now() + timeout.toMillis();
        stop.countDown();
        wake();
        Gate.OF_PROCESS.wake();
    }

    /** After the deadline for shutdown, it waits only as long as a reachable database needs to take the messages back. */
    void join() throws InterruptedException {
        if (poller == null) return;
        poller.join(hasDeadline() ? Math.max(1, cancelsAt + Session.DEADLINE.toMillis() - Time.now()) : 0);
    }

    boolean hasDeadline() {
        return cancelsAt != Long.MAX_VALUE;
    }

    /** The other threads may be waiting for the connections that overdue handlers hold (W33). */
    boolean isAlive() {
        var overdue = shares.stream().filter(Share::hasOutlivedLease).count();
        var isStalled = Time.since(lastFinishedAt) > calls.policy().lease().toMillis();
        return isWorking && (overdue == 0 || (overdue < concurrency && !isStalled));
    }

    void wake() {
        if (wakeUp.availablePermits() == 0) wakeUp.release();
    }

    /** The broker's reader has had outcomes other than PROCESSED, which can mean new work. It may have to wait here. */
    void onUnprocessed(int notTaken) {
        if (waitMillis > 1000) wake();
        if (notTaken > 0) backpressure.yieldFor(notTaken);
    }

    private boolean isWanted() {
        return stop.getCount() > 0;
    }

    private void run(ExecutorService handlers) {
        try {
            try {
                while (isWanted()) dispatchOrWait(handlers);
            } finally {
                handlers.shutdown();
            }
            handlers.awaitTermination(Long.MAX_VALUE, SECONDS);
            giveBackAtLast();
        } catch (InterruptedException interrupted) {
            handlers.shutdownNow();
        } finally {
            isWorking = false;
        }
    }

    private void giveBackAtLast() {
        try {
            leases.giveBackOwed();
        } catch (RuntimeException error) {
            log.warn("{}: some messages wait for their leases: {}", calls.consumer(), Errors.describe(error));
        }
    }

    private void dispatchOrWait(ExecutorService handlers) throws InterruptedException {
        wakeUp.drainPermits();
        try {
            if (shares.size() < concurrency && isWanted() && dispatch(handlers)) return;
        } catch (RuntimeException error) {
            wasAnyDue = false;
            calls.database().throwIfCannotPoll(error);
            log.warn("{}: cannot poll: {}", calls.consumer(), Errors.describe(error));
            stop.await(1, SECONDS);
            return;
        }
        var longest = Math.max(1, calls.options().pollInterval().toMillis());
        var isWoken = !isWanted() || wakeUp.tryAcquire(Math.min(waitMillis, longest), MILLISECONDS);
        waitMillis = isWoken ? FIRST_WAIT_MILLIS : Math.min(2 * waitMillis, longest);
    }

    /** Polls for the idle threads. Returns whether more may be due, which is not so after a single context (W19). */
    private boolean dispatch(ExecutorService handlers) throws InterruptedException {
        var due = Gate.OF_PROCESS.poll(this::poll, leases::giveBack, calls.policy().lease(), this::isWanted);
        wasAnyDue = !due.isEmpty();
        if (due.isEmpty()) {
            backpressure.wake();
            return false;
        }
        waitMillis = FIRST_WAIT_MILLIS;
        var hasSeveralRuns = due.size() > 1 && !due.get(0).isInContextOf(due.get(due.size() - 1));
        for (var deliveries : spread(due, concurrency - shares.size())) {
            var share = new Share(deliveries);
            shares.add(share);
            handlers.execute(share);
        }
        return hasSeveralRuns;
    }

    private List<Delivery> poll() {
        leases.giveBackOwed();
        var perThread = size.get();
        var count = (int) Math.min((long) (concurrency - shares.size()) * perThread, Options.MAX_MESSAGES);
        return isWanted() ? calls.poll(count, Math.max(perThread, MIN_PER_CONTEXT)) : List.of();
    }

    /** Gives each context's run, whose rows are adjacent, to the thread that has the least so far (W38). */
    private static List<List<Delivery>> spread(List<Delivery> due, int threads) {
        var lists = new PriorityQueue<List<Delivery>>(Comparator.comparingInt(List::size));
        var start = 0;
        while (start < due.size()) {
            var end = start + 1;
            while (end < due.size() && due.get(end).isInContextOf(due.get(start))) end++;
            var list = lists.size() < threads ? new ArrayList<Delivery>() : lists.remove();
            list.addAll(due.subList(start, end));
            lists.add(list);
            start = end;
        }
        return List.copyOf(lists);
    }

    /** The messages of a poll that one thread processes. */
    private final class Share implements Runnable, HandlerTransaction.Owner {
        /** After this time, other threads should get what it has not started. */
        private static final long MAX_MILLIS = 1000;

        private final Batches batches = new Batches(processor, size, this);
        private final List<Delivery> rest;
        private volatile HandlerTransaction transaction;
        private boolean hasLostConnection;

        Share(List<Delivery> deliveries) {
            rest = deliveries;
        }

        @Override
        public void run() {
            var first = rest.get(0);
            try {
                processOrGiveBack();
            } finally {
                if (first.isAlone()) Gate.OF_PROCESS.open(first);
                shares.remove(this);
                wake();
            }
        }

        private void processOrGiveBack() {
            var until = Time.now() + MAX_MILLIS;
            try {
                while (!rest.isEmpty() && isWanted() && Time.now() <= until) {
                    // If a slow batch that has failed were given back, its bad message might never run by itself.
                    if (!processNext()) until = Time.now() + MAX_MILLIS;
                }
            } catch (CancellationException cancelled) {
                log.warn("{}: the shutdown has cancelled message {}", calls.consumer(), rest.get(0).message().id());
            } catch (RuntimeException error) {
                leases.afterError(rest, error, hasLostConnection);
                return;
            }
            leases.giveBack(rest);
        }

        /** Returns whether it has finished a message. */
        private boolean processNext() {
            var outcomes = batches.processNext(rest);
            if (outcomes.isEmpty()) return false;
            var finished = List.copyOf(rest.subList(0, outcomes.size()));
            rest.subList(0, outcomes.size()).clear();
            for (int i = 0; i < finished.size(); i++) {
                // A failure ends the lease of its whole context, so the rest of that run is no longer ours.
                var isFailure = outcomes.get(i) != Outcome.PROCESSED && outcomes.get(i) != Outcome.NOT_TAKEN;
                if (isFailure) rest.removeIf(finished.get(i)::isInContextOf);
            }
            leases.onFinished(finished);
            backpressure.onFinished(finished.size());
            lastFinishedAt = Time.now();
            return true;
        }

        boolean hasOutlivedLease() {
            var current = transaction;
            return current != null && current.handlerMillis() > calls.policy().lease().toMillis();
        }

        @Override
        public void onStart(HandlerTransaction started) {
            transaction = started;
            hasLostConnection = false;
        }

        @Override
        public void onLostConnection() {
            hasLostConnection = true;
        }

        @Override
        public boolean isCancelled() {
            return Time.now() >= cancelsAt;
        }
    }
}
