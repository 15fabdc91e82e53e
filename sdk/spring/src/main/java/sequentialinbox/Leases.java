package sequentialinbox;

import static sequentialinbox.Log.log;

import java.util.ArrayDeque;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentLinkedQueue;

/** Gives back polled messages that will not be finished. If their leases expired, that would count as a crash. */
final class Leases {
    private record Key(String type, String id) {
        Key(Delivery delivery) {
            this(delivery.message().type(), delivery.message().id());
        }
    }

    private final Calls calls;
    /** The messages to give back when an outage ends. They stay few, because no poll starts before they are given back. */
    private final Queue<Delivery> owed = new ConcurrentLinkedQueue<>();
    /** The messages whose last handler has lost its connection. Guarded by this object. */
    private final Set<Key> interrupted = new LinkedHashSet<>();

    Leases(Calls calls) {
        this.calls = calls;
    }

    void giveBack(List<Delivery> deliveries) {
        var left = new ArrayDeque<>(deliveries);
        try {
            giveBackAll(left);
        } catch (RuntimeException outage) {
            owed.addAll(left);
        }
    }

    /** The inbox could not be told of the first message. If it keeps losing its connection, it may be the cause (W30). */
    void afterError(List<Delivery> deliveries, RuntimeException error, boolean hasLostConnection) {
        var first = deliveries.get(0);
        if (!Errors.isOutage(error) || (hasLostConnection && wasInterrupted(first))) {
            leave(first, error);
        } else {
            log.warn("{}: message {} will be given back: {}", calls.consumer(), first.message().id(), Errors.describe(error));
            owed.add(first);
        }
        owed.addAll(deliveries.subList(1, deliveries.size()));
    }

    private synchronized boolean wasInterrupted(Delivery delivery) {
        if (interrupted.size() > Options.MAX_MESSAGES) interrupted.remove(interrupted.iterator().next());
        return !interrupted.add(new Key(delivery));
    }

    /** Throws while the outage lasts. */
    void giveBackOwed() {
        giveBackAll(owed);
    }

    /** If a message has committed unnoticed, the next one of its run has the lease. */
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
