package sequentialinbox;

import java.time.Duration;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Supplier;

/**
 * Lets the process hold one suspect at a time (W20). A crash counts against a suspect from the moment when it is polled,
 * so a poll that returns one closes the gate for all polls, until that message has ended or its lease has.
 */
final class Gate {
    static final Gate OF_PROCESS = new Gate();

    /** Null while the gate is open. */
    private Delivery suspect;
    private long opensAt;
    private long openings;
    private int waiting;
    private int polling;

    private Gate() {}

    /**
     * Polls when the gate is open, or returns nothing once that is no longer wanted. A suspect is the only row of its
     * poll. Pass it to {@link #open} when it has ended.
     */
    List<Delivery> poll(
            Supplier<List<Delivery>> poll, Consumer<List<Delivery>> giveBack, Duration lease, BooleanSupplier isWanted)
            throws InterruptedException {
        while (enter(isWanted)) {
            List<Delivery> due;
            try {
                due = poll.get();
                if (due.isEmpty() || !due.get(0).isAlone()) return due;
                if (!close(due.get(0), lease)) {
                    giveBack.accept(due);
                    continue;
                }
            } finally {
                leave();
            }
            // The other polls may hold suspects too, until they have given them back.
            if (waitWhile(() -> polling > 0, Time.now() + lease.toMillis() / 2)) return due;
            try {
                giveBack.accept(due); // before its lease expires, and counts as a crash
            } finally {
                open(due.get(0));
            }
        }
        return List.of();
    }

    /** Does nothing unless this delivery has closed the gate. All that have waited count as polling from now on. */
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
                leave(); // it was interrupted just as the gate opened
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

    /** Returns false if the condition still holds at that time. */
    private synchronized boolean waitWhile(BooleanSupplier condition, long until) throws InterruptedException {
        while (condition.getAsBoolean()) {
            var left = until - Time.now();
            if (left <= 0) return false;
            wait(left);
        }
        return true;
    }
}
