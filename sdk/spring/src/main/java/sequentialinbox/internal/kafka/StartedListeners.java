package sequentialinbox.internal.kafka;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;

/**
 * The Kafka listeners that should be running, for the health indicator. This class names no class of Kafka, because the
 * indicator also loads it in applications that have no Kafka.
 */
public final class StartedListeners {
    interface Listener {
        String name();

        boolean hasDied();
    }

    private final Set<Listener> all = ConcurrentHashMap.newKeySet();

    void add(Listener listener) {
        all.add(listener);
    }

    void remove(Listener listener) {
        all.remove(listener);
    }

    public Stream<String> namesOfDead() {
        return all.stream().filter(Listener::hasDied).map(Listener::name);
    }
}
