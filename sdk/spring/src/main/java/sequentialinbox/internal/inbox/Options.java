package sequentialinbox.internal.inbox;

import java.time.Duration;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.util.Assert;

/** What the "with" methods of a consumer set. */
public record Options(int batchSize, Isolation isolation, Duration pollInterval, Duration shutdownTimeout) {
    /** The most messages that one call takes or polls. */
    public static final int MAX_MESSAGES = 10_000;
    public static final Options DEFAULT = new Options(1, Isolation.DEFAULT, Duration.ofSeconds(1), null);

    public Options {
        Assert.isTrue(batchSize >= 1 && batchSize <= MAX_MESSAGES, "the batchSize must be between 1 and 10,000");
        Assert.notNull(isolation, "the isolation must not be null");
        Assert.isTrue(Time.isDelay(pollInterval) && !pollInterval.isZero(),
            "the pollInterval must be more than 0, and at most 1,000 years");
        Assert.isTrue(shutdownTimeout == null || Time.isDelay(shutdownTimeout),
            "the shutdownTimeout must be between 0 and 1,000 years");
    }
}
