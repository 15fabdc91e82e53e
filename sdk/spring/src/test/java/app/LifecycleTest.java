package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;

class LifecycleTest extends WithApplication {
    /** Spring's own timeout is 100 ms here. After it, Spring would close the pool. */
    @Test
    void theShutdownTimeoutOutlastsThatOfSpring() throws InterruptedException {
        var started = new CountDownLatch(1);
        var consumer = inbox.consumer("slow", AT_ONCE.withShutdownTimeout(Duration.ofSeconds(1)), message -> {
            started.countDown();
            new Semaphore(0).acquireUninterruptibly();
        }).work(1);
        consumer.put(message("a"));
        started.await();
        app.close();
        assertFalse(consumer.isAlive());
        var due = "SELECT id FROM mail.inbox_poll('slow') WHERE attempts = 0 AND NOT alone";
        assertEquals(List.of("a"), database.jdbc().queryForList(due, String.class));
    }

    @Test
    void workersStartAgainWithTheApplication() throws InterruptedException {
        var handled = new CountDownLatch(1);
        var consumer = inbox.consumer("again", AT_ONCE.withShutdownTimeout(Duration.ZERO), message -> handled.countDown());
        consumer.work(1);
        app.stop();
        assertFalse(consumer.isAlive());
        app.start();
        assertTrue(consumer.isAlive());
        consumer.put(message("a"));
        handled.await();
    }
}
