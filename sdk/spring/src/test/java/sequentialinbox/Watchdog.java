package sequentialinbox;

import java.time.Duration;
import org.springframework.beans.DirectFieldAccessor;

/** Spares the tests the wait for a handler's default limit. */
public final class Watchdog {
    private Watchdog() {}

    /** Checks the running handlers as the inbox would after this time. */
    public static void checkAfter(Duration time, Inbox inbox) {
        ((RunningHandlers) new DirectFieldAccessor(inbox).getPropertyValue("running")).check(Time.now() + time.toMillis());
    }
}
