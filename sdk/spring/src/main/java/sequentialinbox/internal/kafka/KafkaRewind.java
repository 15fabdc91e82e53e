package sequentialinbox.internal.kafka;

import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.common.errors.RebalanceInProgressException;

/**
 * Wraps a Kafka consumer, and seeks back to the records that Spring Kafka would lose in this race:
 * <ol>
 * <li>A commit of offsets meets a rebalance, so the container defers the commit.
 * <li>The next poll returns records, and the container repeats the commit before it calls the listener.
 * <li>That commit is refused or times out. The container polls on, and neither the listener nor an error handler gets
 *     the records.
 * </ol>
 * The fields need no lock, because only the container's thread polls and commits.
 */
final class KafkaRewind implements MethodInterceptor {
    private final Consumer<?, ?> consumer;
    private boolean isCommitDeferred;
    /** The records of the first poll after a deferred commit, until the next commit or poll. */
    private ConsumerRecords<?, ?> atRisk = ConsumerRecords.empty();

    KafkaRewind(Consumer<?, ?> consumer) {
        this.consumer = consumer;
    }

    @Override
    public Object invoke(MethodInvocation call) throws Throwable {
        return switch (call.getMethod().getName()) {
            case "poll" -> poll(call);
            case "commitSync" -> commit(call);
            default -> call.proceed();
        };
    }

    private Object poll(MethodInvocation call) throws Throwable {
        atRisk = ConsumerRecords.empty();
        var records = (ConsumerRecords<?, ?>) call.proceed();
        if (isCommitDeferred) atRisk = records;
        isCommitDeferred = false;
        return records;
    }

    private Object commit(MethodInvocation call) throws Throwable {
        try {
            return call.proceed();
        } catch (RebalanceInProgressException error) {
            isCommitDeferred = true;
            throw error;
        } catch (RuntimeException error) {
            for (var partition : consumer.assignment()) {
                atRisk.records(partition).stream().findFirst().ifPresent(it -> consumer.seek(partition, it.offset()));
            }
            throw error;
        } finally {
            atRisk = ConsumerRecords.empty();
        }
    }
}
