package sequentialinbox;

import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Gives back polled messages that will not be finished. If their leases expired, that would count as a crash. */
final class Leases {
    private static final Logger log = LoggerFactory.getLogger(Inbox.class);

    private record Key(String type, String id) {
        Key(Delivery delivery) {
            this(delivery.message().type(), delivery.message().id());
        }
    }

    private final Calls calls;
    /** Those that wait for the end of an outage. They stay few, because no poll starts before they are given back. */
    private final Queue<Delivery> pending = new ConcurrentLinkedQueue<>();
    /** Those whose last attempt has met an outage. Guarded by this object. */
    private final Set<Key> interrupted = new LinkedHashSet<>();

    Leases(Calls calls) {
        this.calls = calls;
    }

    void giveBack(List<Delivery> deliveries) {
        var freedContexts = new HashSet<String>();
        for (int i = 0; i < deliveries.size(); i++) {
            var delivery = deliveries.get(i);
            var context = delivery.message().context();
            try {
                if (freedContexts.contains(context)) continue;
                if (calls.giveBack(delivery, true) && context != null) freedContexts.add(context);
            } catch (RuntimeException error) {
                if (Errors.isOutage(error)) {
                    pending.addAll(deliveries.subList(i, deliveries.size()));
                    return;
                }
                leave(delivery, error);
            }
        }
    }

    /** A message that meets an outage twice in a row may be its cause, so it is left to its lease (W30). */
    synchronized void giveBackAfterOutage(List<Delivery> deliveries, RuntimeException error) {
        log.warn("{}: an outage has interrupted message {}: {}",
            calls.consumer(), deliveries.get(0).message().id(), Errors.describe(error));
        for (var delivery : deliveries) {
            if (interrupted.add(new Key(delivery))) {
                pending.add(delivery);
            } else {
                leave(delivery, error);
            }
            if (interrupted.size() > Calls.MAX_MESSAGES) interrupted.remove(interrupted.iterator().next());
        }
    }

    /** Throws while the outage lasts. Another process may be running a message by now, so it does not wait for locks. */
    void giveBackPending() {
        for (var delivery = pending.peek(); delivery != null; delivery = pending.peek()) {
            try {
                calls.giveBack(delivery, false);
            } catch (RuntimeException error) {
                if (Errors.isOutage(error)) throw error;
                leave(delivery, error);
            }
            pending.remove();
        }
    }

    synchronized void onFinished(List<Delivery> deliveries) {
        if (!interrupted.isEmpty()) deliveries.forEach(it -> interrupted.remove(new Key(it)));
    }

    void leave(Delivery delivery, RuntimeException error) {
        log.warn("{}: message {} waits for its lease: {}", calls.consumer(), delivery.message().id(), Errors.describe(error));
    }
}
