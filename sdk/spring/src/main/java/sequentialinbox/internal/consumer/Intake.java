package sequentialinbox.internal.consumer;

import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import org.springframework.util.Assert;
import sequentialinbox.Inbox.Handler;
import sequentialinbox.Inbox.Message;
import sequentialinbox.Inbox.Outcome;
import sequentialinbox.Inbox.Policy;
import sequentialinbox.internal.inbox.Advice;
import sequentialinbox.internal.inbox.Calls;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Errors;
import sequentialinbox.internal.inbox.OffsetCalls;
import sequentialinbox.internal.inbox.Options;
import sequentialinbox.internal.processing.BatchSize;
import sequentialinbox.internal.processing.Batches;
import sequentialinbox.internal.processing.Processor;
import sequentialinbox.internal.workers.Workers;
import sequentialinbox.internal.workers.WorkersLifecycle;

/** The calls of one consumer. The public class documents them. */
public final class Intake {
    private final Shared shared;
    private final WorkersLifecycle lifecycle;
    private final Processor processor;
    private final BatchSize size;
    private final boolean isRouting;

    private Intake(Shared shared, Calls calls, Handler handler) {
        this.shared = shared;
        lifecycle = shared.lifecycle();
        processor = new Processor(calls, handler, shared.running, shared.telemetry);
        size = BatchSize.forBroker(calls.options());
        isRouting = shared.isRouting();
    }

    public static Intake of(Shared shared, String name, Policy policy, Handler handler) {
        Objects.requireNonNull(name, "name");
        Objects.requireNonNull(policy, "policy");
        Objects.requireNonNull(handler, "handler");
        Assert.isTrue(!shared.isRouting() || policy.timeout() == null, "with a timeout, a handler runs in another thread,"
            + " where a routing DataSource may choose another database: remove the timeout, or use an Inbox for each database");
        return new Intake(shared, new Calls(shared.database(), name, policy, Options.DEFAULT), handler);
    }

    public Intake copy(UnaryOperator<Options> change) {
        Assert.state(!lifecycle.has(processor), "set the options before work(), or the workers would run without them");
        var calls = processor.calls();
        var options = change.apply(calls.options());
        return new Intake(shared, new Calls(calls.database(), calls.consumer(), calls.policy(), options), processor.handler());
    }

    public Outcome process(Message message) {
        var outcome = inOwnTransaction(List.of(deliveryOf(message)), it -> processor.process(it.getFirst(), null));
        tellWorkers(List.of(outcome));
        return outcome;
    }

    public List<Outcome> processBatch(List<Message> messages) {
        var deliveries = messages.stream().map(this::deliveryOf).toList();
        if (deliveries.isEmpty()) return List.of();
        var outcomes = inOwnTransaction(deliveries, it -> new Batches(processor, size, null).processAll(it));
        tellWorkers(outcomes);
        return outcomes;
    }

    public void put(Message message) {
        var _ = inOwnTransaction(List.of(deliveryOf(message)), it -> processor.put(it.getFirst()));
        wakeWorkers();
    }

    public void putInTransaction(Message message) {
        var delivery = deliveryOf(message);
        try {
            shared.caller.join(() -> {
                shared.caller.checkTenant();
                var admitted = admit(List.of(delivery), true);
                processor.calls().putInTransaction(delivery);
                return () -> {
                    admitted.whenFinished().run();
                    wakeWorkers();
                };
            });
        } catch (RuntimeException error) {
            // No repeat can store an invalid message, so a listener's errorHandler may drop it.
            if (Errors.sqlstate(error).filter(it -> it.startsWith("22")).isPresent()) throw error;
            throw Unstored.note(error, Advice.about(error));
        }
    }

    public void work(int concurrency) {
        Assert.isTrue(concurrency >= 1, "the concurrency must be at least 1");
        lifecycle.add(processor, concurrency);
    }

    public boolean isAlive() {
        return lifecycle.isAlive(processor);
    }

    public void drain() {
        shared.caller.checkNotBlocking();
        lifecycle.drain(processor);
    }

    private Delivery deliveryOf(Message message) {
        Listeners.onCall();
        return Delivery.of(message, shared.telemetry.headersToStore(message));
    }

    private <T> T inOwnTransaction(List<Delivery> deliveries, Function<List<Delivery>, T> call) {
        return Unstored.track(() -> {
            shared.caller.checkNotBlocking();
            return shared.listeners.withoutSkipping(deliveries.getFirst().message().id(), () -> {
                shared.caller.checkTenant();
                var admitted = admit(deliveries, false);
                var result = call.apply(admitted.deliveries());
                admitted.whenFinished().run();
                return result;
            });
        });
    }

    private Source.Admitted admit(List<Delivery> deliveries, boolean joinsCaller) {
        var name = processor.calls().consumer();
        var mayStore = !isRouting && lifecycle.named(name).findAny().isPresent();
        return shared.source.admit(new OffsetCalls(shared.database(), name, joinsCaller), deliveries, mayStore);
    }

    private void tellWorkers(List<Outcome> outcomes) {
        if (outcomes.stream().allMatch(Outcome.PROCESSED::equals)) return;
        var notTaken = Collections.frequency(outcomes, Outcome.NOT_TAKEN);
        lifecycle.named(processor.calls().consumer()).forEach(it -> it.onUnprocessed(notTaken));
    }

    private void wakeWorkers() {
        lifecycle.named(processor.calls().consumer()).forEach(Workers::wake);
    }
}
