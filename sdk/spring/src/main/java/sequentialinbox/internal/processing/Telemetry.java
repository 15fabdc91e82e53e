package sequentialinbox.internal.processing;

import static sequentialinbox.internal.processing.Span.guarded;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.observation.transport.ReceiverContext;
import io.micrometer.tracing.Tracer;
import io.micrometer.tracing.propagation.Propagator;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.function.Supplier;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.util.ClassUtils;
import org.springframework.util.function.SingletonSupplier;
import sequentialinbox.Inbox.Message;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Headers;

/**
 * Observes each attempt at a message, and keeps the trace context in stored messages, if the application has
 * Micrometer's beans.
 */
public final class Telemetry {
    /** The current span, as the headers that would propagate it. */
    private record Current(String traceId, Map<String, String> headers) {}

    private static final boolean HAS_TRACING =
        ClassUtils.isPresent("io.micrometer.tracing.Tracer", Telemetry.class.getClassLoader());
    /** The trace context of W3C and of B3. A propagator's other headers are baggage, which must not be stored. */
    private static final List<String> TRACE_HEADERS = List.of(
        "traceparent", "tracestate", "b3", "x-b3-traceid", "x-b3-spanid", "x-b3-parentspanid", "x-b3-sampled", "x-b3-flags");

    private volatile Supplier<ObservationRegistry> registry = () -> ObservationRegistry.NOOP;
    private volatile Supplier<Supplier<Current>> tracer = () -> () -> null;

    /** The beans are looked up at their first use, because they may depend on the inbox. */
    public void use(BeanFactory beans) {
        registry = SingletonSupplier.of(
            () -> beans.getBeanProvider(ObservationRegistry.class).getIfUnique(() -> ObservationRegistry.NOOP));
        if (HAS_TRACING) tracer = SingletonSupplier.of(() -> Tracing.of(beans));
    }

    /**
     * Returns the message's headers, with the current trace context if they have none. A message without an id gets
     * none, because the inbox recognizes its redelivery by its content and headers.
     */
    public String headersToStore(Message message) {
        return guarded(() -> {
            var current = tracer.get().get();
            if (current == null || message.id() == null || message.id().isEmpty()) return message.headers();
            var hasTrace = Headers.read(message.headers()).keySet().stream().anyMatch(Telemetry::isTraceHeader);
            return hasTrace ? message.headers() : Headers.add(message.headers(), current.headers);
        }, message.headers());
    }

    /**
     * Returns a span that has not started yet. Call it in the thread that has called the inbox, which has the parent
     * span.
     */
    Span span(String consumer, Delivery delivery) {
        return guarded(() -> {
            if (registry.get().isNoop()) return Span.NONE;
            var context = new ReceiverContext<Map<String, String>>((headers, name) -> headers.get(lower(name)));
            context.setCarrier(carrier(delivery));
            var id = delivery.message().id();
            return new Span(Observation.createNotStarted(Span.NAME, () -> context, registry.get())
                .contextualName("process " + consumer)
                .lowCardinalityKeyValue("messaging.system", "sequential_inbox")
                .lowCardinalityKeyValue("messaging.operation.name", "process")
                .lowCardinalityKeyValue("messaging.operation.type", "process")
                .lowCardinalityKeyValue("messaging.destination.name", consumer)
                .highCardinalityKeyValue("messaging.message.id", id == null ? "" : id));
        }, Span.NONE);
    }

    /**
     * Returns the headers from which Micrometer reads the span's parent, because a consumer's span gets its parent in
     * no other way. For a message from the broker, the parent is this thread's current span, unless the message names
     * another trace.
     */
    private Map<String, String> carrier(Delivery delivery) {
        var headers = new HashMap<String, String>();
        guarded(() -> Headers.read(delivery.message().headers()).forEach((name, value) -> headers.put(lower(name), value)));
        var current = delivery.isPolled() ? null : tracer.get().get();
        if (current == null) return headers;
        var named = TRACE_HEADERS.stream().map(headers::get).filter(it -> it != null).toList();
        if (named.isEmpty() || named.stream().anyMatch(it -> it.contains(current.traceId))) {
            TRACE_HEADERS.forEach(headers::remove);
            current.headers.forEach((name, value) -> headers.put(lower(name), value));
        }
        return headers;
    }

    private static boolean isTraceHeader(String name) {
        return TRACE_HEADERS.contains(lower(name));
    }

    private static String lower(String name) {
        return name.toLowerCase(Locale.ROOT);
    }

    /** A class of its own, because Micrometer Tracing is optional. */
    private static final class Tracing {
        static Supplier<Current> of(BeanFactory beans) {
            var tracer = beans.getBeanProvider(Tracer.class).getIfUnique();
            var propagator = beans.getBeanProvider(Propagator.class).getIfUnique();
            return () -> {
                var span = tracer == null || propagator == null ? null : tracer.currentSpan();
                if (span == null) return null;
                var headers = new HashMap<String, String>();
                propagator.inject(span.context(), headers, Map::put);
                headers.keySet().removeIf(it -> !isTraceHeader(it));
                return headers.isEmpty() ? null : new Current(span.context().traceId(), headers);
            };
        }
    }
}
