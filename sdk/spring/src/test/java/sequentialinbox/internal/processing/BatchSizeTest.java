package sequentialinbox.internal.processing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.springframework.transaction.annotation.Isolation;
import sequentialinbox.internal.inbox.Options;

/** W37, without a clock. */
class BatchSizeTest {
    private final BatchSize size = BatchSize.forBroker(new Options(50, Isolation.DEFAULT, Duration.ofSeconds(1), null));

    @Test
    void aFullBatchOfAtMost150MillisecondsAddsOne() {
        size.afterBatch(size.generation(), 4, 151);
        assertEquals(4, size.get());
        size.afterBatch(size.generation(), 4, 150);
        assertEquals(5, size.get());
    }

    @Test
    void oneStallShrinksTheSizeOnce() {
        while (size.get() < 20) size.afterBatch(size.generation(), size.get(), 0);
        var beforeStall = size.generation();
        size.afterFailure(beforeStall, 20, 30);
        size.afterFailure(beforeStall, 20, 30);
        size.afterBatch(beforeStall, 20, 1000);
        assertEquals(14, size.get());
        size.afterFailure(size.generation(), 14, 30);
        assertEquals(9, size.get());
        size.afterBatch(beforeStall, 20, 0);
        assertEquals(10, size.get());
    }
}
