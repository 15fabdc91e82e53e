package sequentialinbox;

import java.util.ArrayList;
import java.util.List;
import sequentialinbox.Inbox.Outcome;

/** Lets messages share a transaction. It records no failure: a message that fails is repeated by itself (W35). */
final class Batches {
    private final Processor processor;
    private final BatchSize size;
    private final Attempt.Owner owner;

    Batches(Processor processor, BatchSize size, Attempt.Owner owner) {
        this.processor = processor;
        this.size = size;
        this.owner = owner;
    }

    List<Outcome> processAll(List<Delivery> deliveries) {
        var outcomes = new ArrayList<Outcome>(deliveries.size());
        while (outcomes.size() < deliveries.size()) {
            processSome(deliveries.subList(outcomes.size(), deliveries.size()), outcomes);
        }
        return outcomes;
    }

    /** Processes the first deliveries, at least one. Adds the outcomes of those that are finished, also if it throws. */
    void processSome(List<Delivery> deliveries, List<Outcome> outcomes) {
        var count = Math.min(size.get(), deliveries.size());
        processGroup(deliveries.subList(0, count < BatchSize.SMALLEST ? 1 : count), outcomes);
    }

    /** Ends after the message that has failed, if that is known. */
    private void processGroup(List<Delivery> group, List<Outcome> outcomes) {
        if (group.size() < BatchSize.SMALLEST) {
            processEach(group, outcomes);
            return;
        }
        var startedAt = Time.now();
        var result = processor.attemptBatch(group, owner);
        if (!result.hasFailed()) {
            size.afterBatch(group.size(), Time.since(startedAt));
            result.taken().forEach(it -> outcomes.add(it ? Outcome.PROCESSED : Outcome.NOT_TAKEN));
            return;
        }
        size.afterFailure();
        if (result.culprit() == Attempt.NOBODY) {
            processEach(group, outcomes);
            return;
        }
        var start = outcomes.size();
        while (outcomes.size() - start < result.culprit()) {
            processGroup(group.subList(outcomes.size() - start, result.culprit()), outcomes);
        }
        processEach(List.of(group.get(result.culprit())), outcomes);
    }

    private void processEach(List<Delivery> deliveries, List<Outcome> outcomes) {
        for (var delivery : deliveries) {
            var startedAt = Time.now();
            var outcome = processor.process(delivery, owner);
            // Workers must see how fast the handler is before they poll more than they can start.
            var isSuccess = outcome == Outcome.PROCESSED || (outcome == Outcome.NOT_TAKEN && !delivery.isPolled());
            if (isSuccess) size.afterSingle(Time.since(startedAt));
            outcomes.add(outcome);
        }
    }
}
