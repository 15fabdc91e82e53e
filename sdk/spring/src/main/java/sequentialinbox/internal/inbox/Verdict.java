package sequentialinbox.internal.inbox;

import java.time.Duration;
import java.util.Optional;
import sequentialinbox.Inbox.Permanent;
import sequentialinbox.Inbox.Postpone;

/**
 * What a handler has decided about its message. The public exceptions extend the classes below, so that the starter can
 * read their fields, and applications cannot.
 */
@SuppressWarnings("serial")
public final class Verdict {
    public abstract static class Rejection extends RuntimeException {
        /** Whether it reports bad content, and not a decision of the application. */
        private boolean isOfParser;

        protected Rejection(String reason) {
            super(reason);
        }

        protected Rejection(String reason, Throwable cause) {
            super(reason, cause);
        }
    }

    public abstract static class Deferral extends RuntimeException {
        private final Duration delay;

        protected Deferral(Duration delay) {
            this.delay = delay.isNegative() ? Duration.ZERO : Time.isDelay(delay) ? delay : Time.MAX_DELAY;
        }
    }

    private Verdict() {}

    /** Returns the outermost Permanent or Postpone among the error's causes. */
    public static Optional<Throwable> of(Throwable error) {
        return Errors.chain(error).stream()
            .filter(it -> it instanceof Permanent || it instanceof Postpone).findFirst();
    }

    public static Duration delayOf(Deferral request) {
        return request.delay;
    }

    public static Permanent ofParser(String reason, Throwable cause) {
        var error = new Permanent(reason, cause);
        ((Rejection) error).isOfParser = true;
        return error;
    }

    /** Whether the application itself has thrown Permanent. */
    public static boolean isGivenUp(Throwable error) {
        return of(error).orElse(null) instanceof Rejection rejection && !rejection.isOfParser;
    }
}
