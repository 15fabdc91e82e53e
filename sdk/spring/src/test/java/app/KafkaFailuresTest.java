package app;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.NoOffsetForPartitionException;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.FencedInstanceIdException;
import org.apache.kafka.common.errors.GroupAuthorizationException;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.SaslAuthenticationException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.MessageListener;
import sequentialinbox.Inbox.Message;

/** After an error, a listener either reads on without a gap, or the health indicator is down. */
class KafkaFailuresTest extends WithApplication {
    private static final String TOPIC = "events";
    private static final String UP = "UP {}";
    private static final String DOWN = "DOWN {listener orders=DOWN}";

    private final List<Long> offsets = new CopyOnWriteArrayList<>();
    private MockKafka kafka;
    private ConcurrentMessageListenerContainer<?, ?> container;

    @Override
    Object[] parts() {
        return new Object[] {Feature.KAFKA, Feature.HEALTH, MockKafka.class, HealthTest.EXPOSED,
            "logging.level.org.springframework.kafka=off"};
    }

    @BeforeEach
    void createContainer() {
        kafka = app.getBean(MockKafka.class);
        offsets.clear();
        ConcurrentKafkaListenerContainerFactory<?, ?> factory =
            app.getBean("inboxListeners", ConcurrentKafkaListenerContainerFactory.class);
        container = factory.createContainer(TOPIC);
        container.setBeanName("orders");
        listen(record -> offsets.add(record.offset()));
    }

    @AfterEach
    void destroyContainer() {
        container.destroy();
    }

    static Stream<RuntimeException> refusals() {
        return Stream.of(new TopicAuthorizationException("no ACL"), new SaslAuthenticationException("wrong password"));
    }

    @ParameterizedTest
    @MethodSource("refusals")
    void itResumesAfterARefusal(RuntimeException error) throws InterruptedException {
        kafka.failPolls(TOPIC, error);
        kafka.send(TOPIC, "a", "b");
        container.start();
        assertReads(0L, 1L);
    }

    static Stream<RuntimeException> errorsOfCommits() {
        return Stream.of(new GroupAuthorizationException("no ACL"), new TimeoutException());
    }

    /** Each record has its own poll. The commit of "a" is deferred, and fails between the poll of "b" and its listener. */
    @ParameterizedTest
    @MethodSource("errorsOfCommits")
    void aFailedCommitAfterARebalanceSkipsNoRecord(RuntimeException error) throws InterruptedException {
        container.getContainerProperties().setAuthExceptionRetryInterval(Duration.ofMillis(1));
        listen(record -> {
            offsets.add(record.offset());
            if (record.offset() == 0) kafka.send(TOPIC, "b");
        });
        var errors = kafka.failCommits(TOPIC, new RebalanceInProgressException(), error);
        kafka.send(TOPIC, "a");
        container.start();
        await(errors::isEmpty);
        kafka.send(TOPIC, "c");
        assertReads(0L, 1L, 2L);
    }

    /** Otherwise an error that lasts would be logged hundreds of times a second. */
    @Test
    void itPausesAfterAFailedPoll() throws InterruptedException {
        kafka.failPolls(TOPIC, new KafkaException("a corrupt record"));
        kafka.send(TOPIC, "a");
        var startedAt = System.nanoTime();
        container.start();
        assertReads(0L);
        assertTrue(Duration.ofNanos(System.nanoTime() - startedAt).toMillis() >= 990);
    }

    @Test
    void aHandlersInterruptFlagReachesNeitherTheNextHandlerNorKafka() throws InterruptedException {
        var consumer = inbox.consumer("interrupting", message -> {
            book(message.id() + " " + Thread.currentThread().isInterrupted());
            Thread.currentThread().interrupt();
        });
        listen(record -> {
            consumer.process(Message.unordered(record));
            offsets.add(record.offset());
        });
        kafka.send(TOPIC, "a", "b");
        container.start();
        await(() -> offsets.size() == 2);
        assertEquals(List.of("a false", "b false"), takeLedger());
        kafka.send(TOPIC, "c");
        assertReads(0L, 1L, 2L);
    }

    @Test
    void itReadsOnAfterTheListenerHasSetItsInterruptFlag() throws InterruptedException {
        listen(record -> {
            offsets.add(record.offset());
            Thread.currentThread().interrupt();
        });
        kafka.send(TOPIC, "a");
        container.start();
        kafka.awaitCommit(TOPIC, 1);
        kafka.send(TOPIC, "b");
        assertReads(0L, 1L);
    }

    /** The error has the same SQLSTATE as an undeclared sequence, which stops the container. */
    @Test
    void itReadsOnAfterAHookOfTheDataSourceHasMissedAnObject() throws InterruptedException {
        var isMissing = new AtomicBoolean();
        var source = new DelegatingDataSource(database.dataSource()) {
            @Override
            public Connection getConnection() throws SQLException {
                if (isMissing.get()) throw new SQLException("type \"tenant\" does not exist", "42704");
                return super.getConnection();
            }
        };
        var consumer = inboxOn(source).consumer("hooked", _ -> {});
        isMissing.set(true);
        listen(record -> {
            try {
                consumer.process(Message.unordered(record));
            } finally {
                isMissing.set(false);
            }
            offsets.add(record.offset());
        });
        kafka.send(TOPIC, "a");
        container.start();
        assertReads(0L);
    }

    static Stream<RuntimeException> fatalErrors() {
        return Stream.of(new FencedInstanceIdException("a twin"), new NoOffsetForPartitionException(List.of()),
            new OffsetOutOfRangeException(Map.of(new TopicPartition(TOPIC, 0), 0L)));
    }

    @ParameterizedTest
    @MethodSource("fatalErrors")
    void itIsDownFromAFatalErrorUntilItsRestart(RuntimeException error) throws InterruptedException {
        kafka.failPolls(TOPIC, error);
        kafka.send(TOPIC, "a");
        container.start();
        await(() -> !container.isRunning() || !offsets.isEmpty());
        assertEquals(DOWN, health());
        container.start();
        assertReads(0L);
    }

    @Test
    void itIsDownFromAnErrorOfTheJvmUntilItIsDestroyed() throws InterruptedException {
        listen(_ -> {
            throw new NoClassDefFoundError();
        });
        kafka.send(TOPIC, "a");
        container.start();
        await(() -> !container.isRunning());
        assertEquals(DOWN, health());
        container.destroy();
        assertEquals(UP, health());
    }

    @Test
    void itIsUpIfItRestsOnPurpose() {
        assertEquals(UP, health());
        container.start();
        container.pause();
        assertEquals(UP, health());
        container.getContainers().getFirst().stop();
        assertEquals(UP, health());
        container.stop();
        assertEquals(UP, health());
    }

    private void listen(MessageListener<byte[], byte[]> listener) {
        container.setupMessageListener(listener);
    }

    private void assertReads(Long... expected) throws InterruptedException {
        await(() -> kafka.commits(TOPIC).contains((long) expected.length) || !container.isRunning());
        assertEquals(List.of(expected), offsets);
        assertEquals(UP, health());
    }

    private String health() {
        return HealthTest.healthOf(app);
    }
}
