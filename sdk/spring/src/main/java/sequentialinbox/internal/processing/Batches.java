package sequentialinbox.internal.processing;

import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import java.util.stream.IntStream;
import sequentialinbox.Inbox.Outcome;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Time;

/**
 * Processes a list of messages in batches, each of which shares one transaction. A batch never records a failure: it is
 * rolled back, and the message that has failed is repeated in a transaction of its own (W35).
 */
public final class Batches {
    private static final long MAX_BYTES = 4 << 20;

    private final Processor processor;
    private final BatchSize size;
    private final Owner owner;
    /** The messages that have made a batch fail, or may have. Each of them will run by itself. */
    private final Set<Delivery> failed = Collections.newSetFromMap(new IdentityHashMap<>());

    public Batches(Processor processor, BatchSize size, Owner owner) {
        this.processor = processor;
        this.size = size;
        this.owner = owner;
    }

    public List<Outcome> processAll(List<Delivery> all) {
        var outcomes = new ArrayList<Outcome>(all.size());
        while (outcomes.size() < all.size()) outcomes.addAll(processNext(all.subList(outcomes.size(), all.size())));
        return outcomes;
    }

    /**
     * Runs one transaction for the first deliveries of the list, and returns their outcomes. After a failed batch the
     * result is empty, and the following calls run those deliveries in smaller parts.
     */
    public List<Outcome> processNext(List<Delivery> rest) {
        var generation = size.generation();
        var batch = firstBatch(rest);
        if (batch.size() < BatchSize.SMALLEST) return List.of(processAlone(rest.getFirst()));
        var startedAt = Time.now();
        var result = processor.transactBatch(batch, owner);
        if (!result.hasFailed()) {
            size.afterBatch(generation, batch.size(), Time.since(startedAt));
            return result.taken().stream().map(it -> it ? Outcome.PROCESSED : Outcome.NOT_TAKEN).toList();
        }
        if (result.error() instanceof BatchRules.MustBeStored) {
            failed.addAll(batch);
            return List.of();
        }
        var isUnknown = result.culprit() == Result.NOBODY;
        size.afterFailure(generation, isUnknown ? batch.size() : result.culprit() + 1, Time.since(startedAt));
        if (size.keepsFalling()) processor.warnOfFailingBatches(result.error());
        failed.addAll(isUnknown ? batch : List.of(batch.get(result.culprit())));
        return List.of();
    }

    /**
     * Chooses the deliveries for the next transaction. After a failed batch, those are all deliveries before the one
     * that has failed, even if the batch size has shrunk since, because they have just succeeded together.
     */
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
        // Only a success may raise the size, by which the workers decide how many messages to poll. A polled message
        // that was not taken has run no handler, so it does not show that the handler is fast.
        var isSuccess = outcome == Outcome.PROCESSED || (outcome == Outcome.NOT_TAKEN && !delivery.isPolled());
        if (isSuccess) size.afterSingle(Time.since(startedAt));
        return outcome;
    }
}
