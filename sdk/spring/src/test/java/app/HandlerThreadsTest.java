package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import sequentialinbox.Inbox;
import sequentialinbox.internal.processing.Watchdog;

/** What a handler's thread inherits, and what ends a handler without a timeout. */
class HandlerThreadsTest extends WithApplication {
    private static final Duration PAST_THE_LIMIT = Duration.ofSeconds(301);

    @Test
    void theDefaultLimitInterruptsAHandlerButNotItsCaller() throws Exception {
        var started = new CountDownLatch(1);
        var consumer = inbox.consumer("hanging", message -> {
            book(message.id());
            started.countDown();
            try {
                new CountDownLatch(1).await();
            } catch (InterruptedException _) {
                Thread.currentThread().interrupt();
            }
        });
        var call = inBackground(() -> consumer.process(message("a")) + " " + Thread.interrupted());
        started.await();
        Watchdog.checkAfter(PAST_THE_LIMIT, inbox);
        assertEquals("RETRY false", call.get());
        assertEquals(List.of(), takeLedger());
        assertHasExpired("hanging", 300);
    }

    @Test
    void itIsTenLeasesAndEndsTheHandlersStatement() throws Exception {
        var policy = new Inbox.Policy(3, Duration.ofHours(1), Duration.ofMinutes(1), null);
        var consumer = inbox.consumer("sleeping", policy, _ -> jdbc.execute("SELECT pg_sleep(3600)"));
        var call = inBackground(() -> consumer.process(message("a")));
        await(this::isSleeping);
        Watchdog.checkAfter(Duration.ofSeconds(601), inbox);
        assertEquals(RETRY, call.get());
        await(() -> !isSleeping());
        assertHasExpired("sleeping", 600);
    }

    @Test
    void itFreesAWorkerThatHasAShutdownTimeout() throws Exception {
        var consumer = inbox.consumer("watched", _ -> jdbc.execute("SELECT pg_sleep(3600)"))
            .withShutdownTimeout(Duration.ZERO).work(1);
        consumer.put(message("a"));
        await(this::isSleeping);
        Watchdog.checkAfter(PAST_THE_LIMIT, inbox);
        await(() -> countLog("watched: message a failed with TimeoutException: RETRY") == 1);
        assertHasExpired("watched", 300);
    }

    @Test
    void itDoesNotApplyToAHandlerWithATimeout() {
        var policy = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(30), Duration.ofHours(1));
        var consumer = inbox.consumer("slow", policy, _ -> {
            Watchdog.checkAfter(PAST_THE_LIMIT, inbox);
            jdbc.execute("SELECT pg_sleep(0.2)");
        });
        assertEquals(PROCESSED, consumer.process(message("a")));
    }

    /** The handlers wait for each other, so the pool needs more threads than any other test has left in it. */
    @Test
    void aHandlerNeverInheritsTheValueOfACaller() throws Exception {
        app.close();
        var callers = 12;
        start("spring.datasource.hikari.maximum-pool-size=" + callers);
        var tenant = new InheritableThreadLocal<String>();
        var together = new CountDownLatch(callers);
        var seen = new CopyOnWriteArrayList<String>();
        var policy = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(30), Duration.ofHours(1));
        var consumer = inbox.consumer("tenants", policy, _ -> {
            seen.add(tenant.get());
            together.countDown();
            together.await();
        });
        tenant.set("first");
        var calls = new CopyOnWriteArrayList<FutureTask<Inbox.Outcome>>();
        for (int i = 0; i < callers; i++) {
            var message = message("m" + i);
            calls.add(inBackground(() -> consumer.process(message)));
        }
        for (var call : calls) assertEquals(PROCESSED, call.get());
        assertFalse(seen.contains("first"), "a thread of the pool has kept it for later callers");
    }

    /** Spring Boot's devtools give each restart a new one. */
    @Test
    void aHandlerHasItsCallersClassLoader() throws Exception {
        var restarted = new ClassLoader(getClass().getClassLoader()) {};
        var seen = new CopyOnWriteArrayList<ClassLoader>();
        var policy = new Inbox.Policy(3, Duration.ZERO, Duration.ofSeconds(30), Duration.ofHours(1));
        var consumer = inbox.consumer("loaders", policy, _ -> seen.add(Thread.currentThread().getContextClassLoader()));
        inBackground(() -> {
            Thread.currentThread().setContextClassLoader(restarted);
            return consumer.process(message("a"));
        }).get();
        assertEquals(List.of(restarted), seen);
    }

    private boolean isSleeping() {
        return database.jdbc().queryForObject("SELECT count(*) > 0 FROM pg_stat_activity"
            + " WHERE datname = current_database() AND wait_event = 'PgSleep'", Boolean.class);
    }

    private void assertHasExpired(String consumer, int seconds) {
        var error = jdbc.queryForObject(
            "SELECT last_error FROM mail.inbox_messages WHERE name = ? AND attempts = 1", String.class, consumer);
        assertTrue(error.contains("limit of " + seconds + " seconds: if it needs longer, set the policy's timeout"), error);
    }

    private static <T> FutureTask<T> inBackground(Callable<T> call) {
        var task = new FutureTask<>(call);
        new Thread(task).start();
        return task;
    }
}
