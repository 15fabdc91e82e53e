package sequentialinbox.internal.workers;

import static sequentialinbox.internal.inbox.Log.log;

import java.util.ArrayDeque;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Queue;
import java.util.SequencedSet;
import java.util.concurrent.ConcurrentLinkedQueue;
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.Options;

/**
 * Gives back polled messages that the workers will not finish, so that they can be polled again at once. If their
 * leases expired instead, the inbox would count that as a crash.
 */
final class Leases {
    private record Key(String type, String id) {
        Key(Delivery delivery) {
            this(delivery.message().type(), delivery.message().id());
        }
    }

    private final Calls calls;
    /**
     * The messages to give back when an outage ends. They stay few, because no poll starts before they are given back.
     */
    private final Queue<Delivery> owed = new ConcurrentLinkedQueue<>();
    /** The messages whose last handler has lost its connection. Guarded by this object. */
    private final SequencedSet<Key> interrupted = new LinkedHashSet<>();

    Leases(Calls calls) {
        this.calls = calls;
    }

    void giveBack(List<Delivery> deliveries) {
        var left = new ArrayDeque<>(deliveries);
        try {
            giveBackAll(left);
        } catch (RuntimeException _) {
            owed.addAll(left);
        }
    }

    /**
     * Deals with a worker's remaining messages after the outcome of the first one could not be recorded. After an
     * outage, all are given back later. The first message is instead left to its lease, whose expiry counts as a crash,
     * if the error is no outage, or if its handler has lost the connection twice in a row, because the message may be
     * crashing the server (W30).
     */
    void afterError(List<Delivery> deliveries, RuntimeException error, boolean hasLostConnection) {
        var first = deliveries.getFirst();
        if (!Errors.isOutage(error) || (hasLostConnection && wasInterrupted(first))) {
            leave(first, error);
        } else {
            log.warn("{}: message {} will be given back: {}", calls.consumer(), first.message().id(), Errors.describe(error));
            owed.add(first);
        }
        owed.addAll(deliveries.subList(1, deliveries.size()));
    }

    private synchronized boolean wasInterrupted(Delivery delivery) {
        if (interrupted.size() > Options.MAX_MESSAGES) interrupted.removeFirst();
        return !interrupted.add(new Key(delivery));
    }

    /** Gives back the messages that an outage has left over. Throws while the outage lasts. */
    void giveBackOwed() {
        giveBackAll(owed);
    }

    /**
     * The messages of one context share a lease, so giving back the first gives back the others too. But if the first
     * has committed although its worker saw an error, the inbox ignores the call, and the next message must be given
     * back.
     */
    private void giveBackAll(Queue<Delivery> left) {
        while (!left.isEmpty()) {
            var first = left.element();
            var hasRunEnded = true;
            try {
                hasRunEnded = calls.giveBack(first);
            } catch (RuntimeException error) {
                if (Errors.isOutage(error)) throw error;
                leave(first, error);
            }
            left.remove();
            if (hasRunEnded) left.removeIf(first::isInContextOf);
        }
    }

    synchronized void onFinished(List<Delivery> deliveries) {
        if (!interrupted.isEmpty()) deliveries.forEach(it -> interrupted.remove(new Key(it)));
    }

    private void leave(Delivery delivery, RuntimeException error) {
        log.warn("{}: message {} waits for its lease: {}", calls.consumer(), delivery.message().id(), Errors.describe(error));
    }
}
