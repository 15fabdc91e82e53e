package sequentialinbox.internal.workers;

import java.time.Duration;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Supplier;
import sequentialinbox.internal.inbox.Delivery;
import sequentialinbox.internal.inbox.Time;

/**
 * Lets the process hold one suspect at a time (W20). A <em>suspect</em> is a message that a process held when it
 * crashed, so it may be the cause. From the moment when it is polled again, another crash counts against it. A poll
 * that returns a suspect therefore closes this gate, and no consumer of the process polls until the suspect's handler
 * has ended, or its lease has.
 */
final class Gate {
    static final Gate OF_PROCESS = new Gate();

    /** The message that has closed the gate, or null while the gate is open. */
    private Delivery suspect;
    /** When the suspect's lease ends. The gate then opens even if the suspect is still running. */
    private long opensAt;
    /**
     * Counts how often the gate has opened, so that a waiting thread notices an opening even if the gate has closed
     * again.
     */
    private long openings;
    /** How many threads wait for the gate to open. */
    private int waiting;
    /** How many threads have passed the gate, and have not finished their poll. */
    private int polling;

    private Gate() {}

    /**
     * Waits until the gate is open, and polls. Returns an empty list if {@code isWanted} becomes false meanwhile. If
     * the poll returns a suspect, that is its only message, and the caller must pass it to {@link #open} after
     * processing it.
     */
    List<Delivery> poll(
            Supplier<List<Delivery>> poll, Consumer<List<Delivery>> giveBack, Duration lease, BooleanSupplier isWanted)
            throws InterruptedException {
        while (enter(isWanted)) {
            List<Delivery> due;
            try {
                due = poll.get();
                if (due.isEmpty() || !due.getFirst().isAlone()) return due;
                if (!close(due.getFirst(), lease)) {
                    giveBack.accept(due);
                    continue;
                }
            } finally {
                leave();
            }
            // Polls that began before the gate closed may return suspects too. Wait until they have given those back.
            if (waitWhile(() -> polling > 0, Time.now() + lease.toMillis() / 2)) return due;
            try {
                // Those polls have taken half of the lease. If this suspect's lease expired, that would count as a
                // crash.
                giveBack.accept(due);
            } finally {
                open(due.getFirst());
            }
        }
        return List.of();
    }

    /**
     * Opens the gate if this delivery has closed it. All waiting threads count as polling from now on, so each of them
     * gets its poll before the next suspect runs.
     */
    @SuppressWarnings("ReferenceEquality") // a later poll of the same message is another delivery
    synchronized void open(Delivery ended) {
        if (suspect != ended) return;
        suspect = null;
        polling += waiting;
        waiting = 0;
        openings++;
        notifyAll();
    }

    /** Makes the waiting threads check whether they still want to poll. */
    synchronized void wake() {
        notifyAll();
    }

    private synchronized boolean enter(BooleanSupplier isWanted) throws InterruptedException {
        if (suspect == null) {
            polling++;
            return true;
        }
        var opening = openings;
        var isAdmitted = false;
        waiting++;
        try {
            if (!waitWhile(() -> openings == opening && isWanted.getAsBoolean(), opensAt)) open(suspect);
            isAdmitted = openings != opening;
            return isAdmitted;
        } finally {
            if (openings == opening) {
                waiting--;
            } else if (!isAdmitted) {
                // The thread was interrupted just as the gate opened, so it has been counted as polling.
                leave();
            }
        }
    }

    private synchronized void leave() {
        polling--;
        notifyAll();
    }

    private synchronized boolean close(Delivery polled, Duration lease) {
        if (suspect != null) return false;
        suspect = polled;
        opensAt = Time.now() + lease.toMillis();
        return true;
    }

    /** Waits while the condition holds. Returns false if it still holds at the time {@code until}. */
    private synchronized boolean waitWhile(BooleanSupplier condition, long until) throws InterruptedException {
        while (condition.getAsBoolean()) {
            var left = until - Time.now();
            if (left <= 0) return false;
            wait(left);
        }
        return true;
    }
}
