package sequentialinbox.internal.consumer;

import java.util.List;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.OffsetCalls;

/** Knows where in a broker a message comes from, and decides whether it may run. */
public interface Source {
    /** The deliveries that may go on, and what to run once the inbox has committed all of them. */
    record Admitted(List<Delivery> deliveries, Runnable whenFinished) {}

    /**
     * Returns the deliveries in their order, or throws if one of them must not reach the inbox.
     *
     * @param mayStore whether workers would run a message that is stored instead of processed
     */
    Admitted admit(OffsetCalls calls, List<Delivery> deliveries, boolean mayStore);
}
