package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static sequentialinbox.Inbox.Outcome.PROCESSED;
import static sequentialinbox.Inbox.Outcome.RETRY;

import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import sequentialinbox.Inbox;

class BatchTest extends WithApplication {
    record Event(Runnable beforeCommit, Runnable afterCommit) {}

    static class Listeners {
        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        void before(Event event) {
            event.beforeCommit.run();
        }

        @TransactionalEventListener
        void after(Event event) {
            event.afterCommit.run();
        }
    }

    @Override
    Object[] parts() {
        return new Object[] {Listeners.class};
    }

    @Test
    void beforeCommitListenersRunWithTheirHandlerAndTheOthersAfterTheBatch() {
        var seen = new ArrayList<String>();
        var consumer = inbox.consumer("events", message -> {
            seen.add(message.id());
            app.publishEvent(new Event(() -> seen.add("before " + message.id()), () -> seen.add("after " + message.id())));
        }).withBatchSize(50);
        consumer.processBatch(messages("a", "b", "c", "d"));
        assertEquals("a, before a, b, before b, c, before c, d, before d, after a, after b, after c, after d",
            String.join(", ", seen));
    }

    /** After the first handler's ROLLBACK, no guard would keep the second one from committing its writes. */
    @Test
    void noHandlerRunsAfterOneThatHasEndedTheTransaction() {
        var consumer = inbox.consumer("ending", message -> {
            book(message.id());
            var connection = DataSourceUtils.getConnection(app.getBean(DataSource.class));
            if (message.id().equals("rolls back")) connection.rollback();
            if (message.id().equals("commits")) connection.commit();
        }).withBatchSize(50);
        assertEquals(List.of(PROCESSED, RETRY, RETRY, PROCESSED),
            consumer.processBatch(messages("a", "rolls back", "commits", "d")));
        assertEquals(List.of("a", "d"), takeLedger());
    }
}
