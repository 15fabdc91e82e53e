package sequentialinbox;

import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import java.util.stream.IntStream;
import sequentialinbox.HandlerTransaction.Owner;
import sequentialinbox.Inbox.Outcome;

/** Lets the messages of one list share transactions. It records no failure: such a message is repeated by itself (W35). */
final class Batches {
    private static final long MAX_BYTES = 4 << 20;

    private final Processor processor;
    private final BatchSize size;
    private final Owner owner;
    private final Set<Delivery> failed = Collections.newSetFromMap(new IdentityHashMap<>());

    Batches(Processor processor, BatchSize size, Owner owner) {
        this.processor = processor;
        this.size = size;
        this.owner = owner;
    }

    List<Outcome> processAll(List<Delivery> all) {
        var outcomes = new ArrayList<Outcome>(all.size());
        while (outcomes.size() < all.size()) outcomes.addAll(processNext(all.subList(outcomes.size(), all.size())));
        return outcomes;
    }

    /** Runs one transaction for the first deliveries. A failed batch returns no outcome, and the next calls split it. */
    List<Outcome> processNext(List<Delivery> rest) {
        var generation = size.generation();
        var batch = firstBatch(rest);
        if (batch.size() < BatchSize.SMALLEST) return List.of(processAlone(rest.get(0)));
        var startedAt = Time.now();
        var result = processor.transactBatch(batch, owner);
        if (!result.hasFailed()) {
            size.afterBatch(generation, batch.size(), Time.since(startedAt));
            return result.taken().stream().map(it -> it ? Outcome.PROCESSED : Outcome.NOT_TAKEN).toList();
        }
        var isUnknown = result.culprit() == HandlerTransaction.NOBODY;
        size.afterFailure(generation, isUnknown ? batch.size() : result.culprit() + 1, Time.since(startedAt));
        if (size.keepsFalling()) processor.warnOfFailingBatches(result.error());
        failed.addAll(isUnknown ? batch : List.of(batch.get(result.culprit())));
        return List.of();
    }

    /** The messages before one that has failed stay together, although the size has shrunk since. */
    private List<Delivery> firstBatch(List<Delivery> rest) {
        var most = IntStream.range(0, failed.isEmpty() ? 0 : rest.size()).filter(it -> failed.contains(rest.get(it)))
            .findFirst().orElse(Math.min(size.get(), rest.size()));
        var bytes = 0L;
        for (int i = 0; i < most; i++) {
            var payload = rest.get(i).message().payload();
            bytes += payload == null ? 0 : payload.length;
            if (bytes > MAX_BYTES) return rest.subList(0, i);
        }
        return rest.subList(0, most);
    }

    private Outcome processAlone(Delivery delivery) {
        failed.remove(delivery);
        var startedAt = Time.now();
        var outcome = processor.process(delivery, owner);
        // WorkersLifecycle must see how fast the handler is before they poll more than they can start.
        var isSuccess = outcome == Outcome.PROCESSED || (outcome == Outcome.NOT_TAKEN && !delivery.isPolled());
        if (isSuccess) size.afterSingle(Time.since(startedAt));
        return outcome;
    }
}
