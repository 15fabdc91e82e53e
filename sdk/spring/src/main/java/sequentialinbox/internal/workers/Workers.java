package sequentialinbox.internal.workers;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static sequentialinbox.internal.inbox.Log.log;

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
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.Options;
import sequentialinbox.internal.inbox.Session;
import sequentialinbox.internal.inbox.Time;
import sequentialinbox.internal.processing.BatchSize;
import sequentialinbox.internal.processing.Batches;
import sequentialinbox.internal.processing.Owner;
import sequentialinbox.internal.processing.Processor;
import sequentialinbox.internal.processing.Supervisor;

/**
 * The workers of one call of a consumer's work(): a thread that polls the inbox for stored messages, and a pool
 * of threads for the handlers. An instance can be started only once, so a restart uses its {@link #successor}.
 */
public final class Workers {
    /**
     * The first wait after an empty poll is short. A poll skips a context that the thread which reads from the broker
     * has locked for a moment, so messages may be due although it has returned none (W19).
     */
    private static final long FIRST_WAIT_MILLIS = 10;
    /**
     * A poll may return at least this many messages of one context. Otherwise a busy context would need a poll for each
     * message.
     */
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

    public String consumer() {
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

    /**
     * Waits until the workers have ended. Once the shutdownTimeout has passed, it waits only for the time that a
     * reachable database needs to take their messages back.
     */
    void join() throws InterruptedException {
        if (poller == null) return;
        poller.join(hasDeadline() ? Math.max(1, cancelsAt + Session.DEADLINE.toMillis() - Time.now()) : 0);
    }

    public boolean hasDeadline() {
        return cancelsAt != Long.MAX_VALUE;
    }

    /**
     * The workers are stuck if all of them run handlers that have outlived their leases. They are also stuck if some
     * do, and no message has finished for a lease, because the others may be waiting for those handlers' connections
     * (W33).
     */
    public boolean isAlive() {
        var overdue = shares.stream().filter(Share::hasOutlivedLease).count();
        var isStalled = Time.since(lastFinishedAt) > calls.policy().lease().toMillis();
        return isWorking && (overdue == 0 || (overdue < concurrency && !isStalled));
    }

    public void wake() {
        if (wakeUp.availablePermits() == 0) wakeUp.release();
    }

    /**
     * The thread that reads from the broker calls this after outcomes other than PROCESSED, which can mean newly stored
     * messages. If the workers are clearing a backlog, that thread waits here for a moment, so that they can catch up.
     */
    public void onUnprocessed(int notTaken) {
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
        } catch (InterruptedException _) {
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

    /**
     * Polls messages for the idle threads, and starts them. Returns whether more may be due. That is not so if all
     * messages belong to one context, because the poll would have included any other context that was due (W19).
     */
    private boolean dispatch(ExecutorService handlers) throws InterruptedException {
        var due = Gate.OF_PROCESS.poll(this::poll, leases::giveBack, calls.policy().lease(), this::isWanted);
        wasAnyDue = !due.isEmpty();
        if (due.isEmpty()) {
            backpressure.wake();
            return false;
        }
        waitMillis = FIRST_WAIT_MILLIS;
        var hasSeveralRuns = due.size() > 1 && !due.getFirst().isInContextOf(due.getLast());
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

    /**
     * Divides the polled messages among the threads (W38). The messages of one context are adjacent, and must run in
     * order, so they go together to the thread that has the fewest so far.
     */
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
    private final class Share implements Runnable, Owner {
        /**
         * After this time, the thread gives back the messages that it has not started, so that other threads can get
         * them.
         */
        private static final long MAX_MILLIS = 1000;

        private final Batches batches = new Batches(processor, size, this);
        private final List<Delivery> rest;
        private volatile Supervisor attempt;
        private boolean hasLostConnection;

        Share(List<Delivery> deliveries) {
            rest = deliveries;
        }

        @Override
        public void run() {
            var first = rest.getFirst();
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
                    // A failed batch restarts the time. If a slow one were given back, the next poll could form the
                    // same batch, and its bad message might never run by itself.
                    if (!processNext()) until = Time.now() + MAX_MILLIS;
                }
            } catch (CancellationException _) {
                log.warn("{}: the shutdown has cancelled message {}", calls.consumer(), rest.getFirst().message().id());
            } catch (RuntimeException error) {
                leases.afterError(rest, error, hasLostConnection);
                return;
            }
            leases.giveBack(rest);
        }

        /**
         * Runs the next transaction. Returns false if that was a batch which has failed, and has thus finished no
         * message.
         */
        private boolean processNext() {
            var outcomes = batches.processNext(rest);
            if (outcomes.isEmpty()) return false;
            var finished = List.copyOf(rest.subList(0, outcomes.size()));
            rest.subList(0, outcomes.size()).clear();
            for (int i = 0; i < finished.size(); i++) {
                // A failure ends the lease of all polled messages of its context, so this thread must not run the
                // others.
                var isFailure = outcomes.get(i) != Outcome.PROCESSED && outcomes.get(i) != Outcome.NOT_TAKEN;
                if (isFailure) rest.removeIf(finished.get(i)::isInContextOf);
            }
            leases.onFinished(finished);
            backpressure.onFinished(finished.size());
            lastFinishedAt = Time.now();
            return true;
        }

        boolean hasOutlivedLease() {
            var current = attempt;
            return current != null && current.handlerMillis() > calls.policy().lease().toMillis();
        }

        @Override
        public void onStart(Supervisor started) {
            attempt = started;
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
