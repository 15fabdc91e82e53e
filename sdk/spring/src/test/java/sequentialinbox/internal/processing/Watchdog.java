package sequentialinbox.internal.processing;

import java.time.Duration;
import org.springframework.beans.DirectFieldAccessor;
import sequentialinbox.Inbox;
import sequentialinbox.internal.inbox.Time;

/** Spares the tests the wait for a handler's default limit. */
public final class Watchdog {
    private Watchdog() {}

    /** Checks the running handlers as the inbox would after this time. */
    public static void checkAfter(Duration time, Inbox inbox) {
        var running = (RunningHandlers) new DirectFieldAccessor(inbox).getPropertyValue("shared.running");
        running.check(Time.now() + time.toMillis());
    }
}
