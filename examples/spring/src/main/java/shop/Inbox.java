package shop;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.boot.jdbc.DataSourceUnwrapper;
import org.springframework.boot.kafka.autoconfigure.ConcurrentKafkaListenerContainerFactoryConfigurer;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.ContainerProperties.AckMode;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.util.backoff.FixedBackOff;
import tools.jackson.databind.json.JsonMapper;

/**
 * The inbox for Spring Boot and Kafka. Copy this file; Orders.java shows how to use it. A handler runs in a transaction
 * of Spring's transaction manager, so JdbcTemplate, JPA and {@code @Transactional} methods join it.
 */
@Component
public class Inbox implements SmartLifecycle {
    private static final Logger log = LoggerFactory.getLogger(Inbox.class);
    private static final Pattern JSON_NUL = Pattern.compile("(?<!\\\\)((?:\\\\\\\\)*+)\\\\u0000");

    /** A null payload is a tombstone, and a null context means unordered. The headers are a JSON object. */
    public record Message(
            String id, String context, byte[] payload, String type, Long position, byte[] key, String headers) {
        public Message(String id, String context, byte[] payload) {
            this(id, context, payload, null, null, null, null);
        }

        /** For a sequence: the record's key is the context. Without the header "id", it becomes a dead letter. */
        public static Message ordered(ConsumerRecord<byte[], byte[]> record) {
            return of(record, record.key() == null || record.key().length == 0 ? null : text(record.key()));
        }

        /** For a plain consumer, which only deduplicates. */
        public static Message unordered(ConsumerRecord<byte[], byte[]> record) {
            return of(record, null);
        }

        private static Message of(ConsumerRecord<byte[], byte[]> record, String context) {
            var headers = new HashMap<String, String>();
            record.headers().forEach(it -> headers.put(it.key(), it.value() == null ? null : text(it.value())));
            // It tells an operator where a dead letter came from.
            headers.put("kafka_record", record.topic() + "-" + record.partition() + "@" + record.offset());
            var json = JsonMapper.shared().writeValueAsString(headers);
            return new Message(headers.get("id"), context, record.value(), null, null, record.key(), json);
        }

        /** Returns text as it is, and other bytes in hexadecimal. A lossy conversion would merge different keys. */
        private static String text(byte[] bytes) {
            var text = new String(bytes, UTF_8);
            var isText = text.indexOf(0) < 0 && Arrays.equals(text.getBytes(UTF_8), bytes);
            return isText ? text : "\\x" + HexFormat.of().formatHex(bytes);
        }

        public String header(String name) {
            return headers == null ? null : JsonMapper.shared().readTree(headers).path(name).asString(null);
        }

        /** Parses the payload. If that fails, the message becomes a dead letter, because a retry would fail too. */
        public <T> T parse(Parser<T> parser) {
            try {
                return parser.parse(payload);
            } catch (Exception error) {
                throw new Permanent("cannot parse the payload", error);
            }
        }
    }

    public interface Parser<T> {
        T parse(byte[] payload) throws Exception;
    }

    public interface Handler {
        void handle(Message message) throws Exception;
    }

    /** The backoff doubles with each failure. After a crash, a polled message waits until its lease has expired. */
    public record Policy(int maxAttempts, Duration backoff, Duration lease) {
        public static final Policy DEFAULT = new Policy(10, Duration.ofSeconds(10), Duration.ofSeconds(30));
    }

    /** A handler throws this to dead-letter its message at once. */
    @SuppressWarnings("serial")
    public static class Permanent extends RuntimeException {
        public Permanent(String reason) {
            super(reason);
        }

        public Permanent(String reason, Throwable cause) {
            super(reason, cause);
        }
    }

    /** A handler throws this to get its message again later, without using an attempt. */
    @SuppressWarnings("serial")
    public static class Postpone extends RuntimeException {
        private final Duration delay;

        public Postpone(Duration delay) {
            this.delay = delay.isNegative() ? Duration.ZERO : delay;
        }
    }

    /**
     * Always starts a new transaction, so that a caller's rollback cannot undo a recorded failure. With a
     * TransactionTemplate, a handler's {@code currentTransactionStatus()} would be that of the caller.
     */
    @Component
    public static class Transactions {
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public <T> T run(Supplier<T> work) {
            return work.get();
        }
    }

    private final JdbcTemplate jdbc;
    private final Transactions transactions;
    private final List<Worker> workers = new CopyOnWriteArrayList<>();
    /** Held from a poll until its "alone" message is handled: a crash counts against all of those that we hold. */
    private final Object polling = new Object();
    private volatile boolean isRunning;

    public Inbox(JdbcTemplate jdbc, Transactions transactions) {
        this.jdbc = jdbc;
        this.transactions = transactions;
    }

    /**
     * Name this as the containerFactory of each listener that calls the inbox. It repeats a record until the listener
     * returns, whereas Spring's default error handler skips it after ten tries, or after one if it cannot be parsed.
     */
    @Bean
    static ConcurrentKafkaListenerContainerFactory<Object, Object> inboxListeners(
            ConcurrentKafkaListenerContainerFactoryConfigurer configurer, ConsumerFactory<?, ?> defaults) {
        var settings = new HashMap<>(defaults.getConfigurationProperties());
        settings.put("key.deserializer", ByteArrayDeserializer.class);
        settings.put("value.deserializer", ByteArrayDeserializer.class);
        settings.put("enable.auto.commit", false);
        settings.put("isolation.level", "read_committed");
        settings.putIfAbsent("auto.offset.reset", "earliest");

        var repeat = new DefaultErrorHandler(new FixedBackOff(1000, FixedBackOff.UNLIMITED_ATTEMPTS));
        repeat.setClassifications(Map.of(), true);
        repeat.setRetryListeners((record, error, attempt) -> log.warn("{}-{}@{} will be repeated after attempt {}: {}",
            record.topic(), record.partition(), record.offset(), attempt, describe(error)));

        var factory = new ConcurrentKafkaListenerContainerFactory<Object, Object>();
        configurer.configure(factory, new DefaultKafkaConsumerFactory<>(settings));
        factory.setCommonErrorHandler(repeat);
        factory.getContainerProperties().setAckMode(AckMode.BATCH);
        return factory;
    }

    public Consumer consumer(String name, Handler handler) {
        return consumer(name, Policy.DEFAULT, handler);
    }

    public Consumer consumer(String name, Policy policy, Handler handler) {
        return new Consumer(name, policy, handler);
    }

    /** The payload of a stored message is not sent back to the database. */
    private record Delivery(Message message, boolean isStored, boolean isAlone) {}

    private static final class Attempt {
        boolean isTaken;
        Throwable error;
    }

    public final class Consumer {
        private final String name;
        private final Policy policy;
        private final Handler handler;
        private final Semaphore wakeUp = new Semaphore(0);

        private Consumer(String name, Policy policy, Handler handler) {
            this.name = name;
            this.policy = policy;
            this.handler = handler;
        }

        /** Acknowledge the message if this returns. If it throws, repeat it before the next message. */
        public void process(Message message) {
            process(new Delivery(message, false, false));
        }

        /** Stores the message for {@link #work}. Acknowledge it if this returns. */
        public void put(Message message) {
            var delivery = new Delivery(message, false, false);
            try {
                transaction(() -> call("inbox_put", delivery, ""));
            } catch (RuntimeException error) {
                var isInvalid = sqlstate(error).filter(it -> it.startsWith("22") || it.equals("42704")).isPresent();
                if (!isInvalid) throw error;
                fail(delivery, error, true);
            }
            if (wakeUp.availablePermits() == 0) wakeUp.release();
        }

        /** Processes stored messages in so many threads while the application runs. Retries need this too. */
        public Consumer work(int concurrency) {
            if (concurrency < 1) throw new IllegalArgumentException("the concurrency must be at least 1");
            synchronized (Inbox.this) {
                var worker = new Worker(this, concurrency);
                workers.add(worker);
                if (isRunning) worker.start();
            }
            return this;
        }

        /** Processes stored messages in this thread until none is due, for example in a test. */
        public void drain() {
            synchronized (polling) {
                for (var due = poll(1); !due.isEmpty(); due = poll(1)) process(due.get(0));
            }
        }

        private void process(Delivery delivery) {
            var attempt = new Attempt();
            try {
                transaction(() -> {
                    attempt.isTaken = (boolean) call("inbox_take", delivery, "");
                    if (attempt.isTaken) attempt.error = handle(delivery.message);
                    return null;
                });
            } catch (RuntimeException error) {
                if (attempt.error == null) attempt.error = error; // a failed rollback must not hide its cause
            }
            if (attempt.error != null) fail(delivery, attempt.error, attempt.isTaken);
        }

        /** Returns the error, if any. Spring would log a thrown one with its text, which can quote the payload. */
        private Throwable handle(Message message) {
            var transaction = TransactionAspectSupport.currentTransactionStatus();
            try {
                handler.handle(message);
                if (transaction.isRollbackOnly()) {
                    throw new IllegalStateException("the handler returned, but its transaction is rollback-only");
                }
                transaction.flush();
                jdbc.queryForList("SELECT inbox.inbox_done()");
                return null;
            } catch (Throwable error) {
                transaction.setRollbackOnly();
                leaveReadOnlyServer(error);
                return error;
            }
        }

        /** An error before the handler has started is not the message's fault, so it uses no attempt. */
        private void fail(Delivery delivery, Throwable error, boolean isToBlame) {
            var request = find(error, Postpone.class);
            if (request.isPresent()) {
                postpone(delivery, request.get().delay);
                return;
            }
            Object result = "not recorded";
            try {
                result = isToBlame ? recordFailure(delivery, error) : postpone(delivery, Duration.ofSeconds(1));
            } finally {
                log.warn("{}: message {} failed with {}: {}", name, delivery.message.id, describe(error), result);
            }
        }

        private Object recordFailure(Delivery delivery, Throwable error) {
            var text = withoutNul(causes(error).map(Throwable::toString).collect(Collectors.joining("\ncaused by ")));
            try {
                return recordFailure(delivery, error, text);
            } catch (RuntimeException refusal) {
                if (!sqlstate(refusal).equals(Optional.of("22P05"))) throw refusal;
                // The database's encoding lacks a character of the text.
                var escaped = text.chars().mapToObj(it -> it < 128 ? Character.toString(it) : "\\u%04x".formatted(it));
                return recordFailure(delivery, error, escaped.collect(Collectors.joining()));
            }
        }

        private Object recordFailure(Delivery delivery, Throwable error, String text) {
            var maxAttempts = find(error, Permanent.class).isPresent() ? 1 : policy.maxAttempts;
            return transaction(() -> call("inbox_record_failure", delivery,
                ", error => ?, sqlstate => ?, max_attempts => ?, backoff => ?::interval",
                text, sqlstate(error).orElse(null), maxAttempts, policy.backoff.toString()));
        }

        private Object postpone(Delivery delivery, Duration delay) {
            return transaction(() -> call("inbox_postpone", delivery, ", delay => ?::interval", delay.toString()));
        }

        /** Leases one message of each context, so that none waits for a slow handler. */
        private List<Delivery> poll(int count) {
            var sql = "SELECT id, context, payload, type, \"position\", message_key, headers, alone"
                + " FROM inbox.inbox_poll(?, ?, ?::interval, ?, ?::interval, max_per_context => 1)";
            return transaction(() -> jdbc.query(sql, (row, number) -> {
                var message = new Message(row.getString("id"), row.getString("context"), row.getBytes("payload"),
                    row.getString("type"), row.getObject("position", Long.class), row.getBytes("message_key"),
                    row.getString("headers"));
                return new Delivery(message, true, row.getBoolean("alone"));
            }, name, count, policy.lease.toString(), policy.maxAttempts, policy.backoff.toString()));
        }

        private Object call(String function, Delivery delivery, String more, Object... moreValues) {
            var m = delivery.message;
            var sql = "SELECT inbox." + function + "(?, ?, ?, type => ?, \"position\" => ?";
            var values = new ArrayList<Object>();
            Collections.addAll(values, name, withoutNul(m.id), withoutNul(m.context), withoutNul(m.type), m.position);
            if (!delivery.isStored) {
                sql += ", payload => ?, message_key => ?, headers => ?::jsonb";
                var headers = m.headers;
                if (headers != null && headers.contains("\\u0000")) {
                    headers = JSON_NUL.matcher(headers).replaceAll("$1\ufffd");
                }
                Collections.addAll(values, m.payload, m.key, headers);
            }
            Collections.addAll(values, moreValues);
            return jdbc.queryForObject(sql + more + ")", Object.class, values.toArray());
        }
    }

    /** One thread that polls, and a pool of threads for the handlers. */
    private final class Worker {
        private final Consumer consumer;
        private final int concurrency;
        private final AtomicInteger busy = new AtomicInteger();
        private Thread poller;

        Worker(Consumer consumer, int concurrency) {
            this.consumer = consumer;
            this.concurrency = concurrency;
        }

        void start() {
            var threads = new CustomizableThreadFactory("inbox-" + consumer.name + "-");
            poller = threads.newThread(() -> run(Executors.newFixedThreadPool(concurrency, threads)));
            poller.start();
        }

        private void run(ExecutorService handlers) {
            try {
                while (isRunning) {
                    consumer.wakeUp.drainPermits();
                    if (!dispatch(handlers) && isRunning) consumer.wakeUp.tryAcquire(1, SECONDS);
                }
                handlers.shutdown();
                handlers.awaitTermination(Long.MAX_VALUE, SECONDS);
            } catch (InterruptedException interrupted) {
                handlers.shutdownNow();
            }
        }

        /** Polls for the idle threads. Returns whether anything was due. */
        private boolean dispatch(ExecutorService handlers) throws InterruptedException {
            synchronized (polling) {
                try {
                    var idle = concurrency - busy.get();
                    var due = idle > 0 && isRunning ? consumer.poll(idle) : List.<Delivery>of();
                    for (var delivery : due) {
                        if (!isRunning) {
                            consumer.postpone(delivery, Duration.ZERO);
                            continue;
                        }
                        var done = new CountDownLatch(1);
                        busy.incrementAndGet();
                        handlers.execute(() -> handle(delivery, done));
                        if (delivery.isAlone) done.await(consumer.policy.lease.toMillis(), MILLISECONDS);
                    }
                    return !due.isEmpty();
                } catch (RuntimeException error) {
                    log.warn("{}: cannot poll: {}", consumer.name, describe(error));
                    return false;
                }
            }
        }

        private void handle(Delivery delivery, CountDownLatch done) {
            try {
                consumer.process(delivery);
            } catch (RuntimeException error) {
                log.warn("{}: message {} waits for its lease: {}", consumer.name, delivery.message.id, describe(error));
            } finally {
                busy.decrementAndGet();
                done.countDown();
                consumer.wakeUp.release();
            }
        }
    }

    @Override
    public synchronized void start() {
        isRunning = true;
        workers.forEach(Worker::start);
    }

    /** Waits for the running handlers. */
    @Override
    public void stop() {
        isRunning = false;
        log.info("stopping");
        workers.forEach(it -> it.consumer.wakeUp.release(workers.size()));
        try {
            for (var worker : workers) {
                if (worker.poller != null) worker.poller.join();
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    /** Spring calls this one, and waits at most for spring.lifecycle.timeout-per-shutdown-phase. */
    @Override
    public void stop(Runnable whenStopped) {
        new Thread(() -> {
            stop();
            whenStopped.run();
        }).start();
    }

    @Override
    public boolean isRunning() {
        return isRunning;
    }

    private <T> T transaction(Supplier<T> work) {
        try {
            return transactions.run(work);
        } catch (RuntimeException error) {
            leaveReadOnlyServer(error);
            throw error;
        }
    }

    /** After a failover, the pool's connections to the old primary stay healthy, but cannot write. */
    private void leaveReadOnlyServer(Throwable error) {
        if (!sqlstate(error).equals(Optional.of("25006"))) return;
        var pool = DataSourceUnwrapper.unwrap(jdbc.getDataSource(), HikariDataSource.class);
        if (pool != null) pool.getHikariPoolMXBean().softEvictConnections();
    }

    /** Leaves out the error's text, because it can quote the payload. The inbox stores it with the message. */
    private static String describe(Throwable error) {
        var classes = causes(error).map(it -> it.getClass().getSimpleName()).collect(Collectors.joining(" < "));
        return classes + sqlstate(error).map(it -> ", SQLSTATE " + it).orElse("");
    }

    private static Optional<String> sqlstate(Throwable error) {
        return causes(error).map(it -> it instanceof SQLException sql ? sql.getSQLState() : null)
            .filter(Objects::nonNull).findFirst();
    }

    private static <T> Optional<T> find(Throwable error, Class<T> kind) {
        return causes(error).filter(kind::isInstance).map(kind::cast).findFirst();
    }

    private static Stream<Throwable> causes(Throwable error) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(20); // causes can form a cycle
    }

    /** PostgreSQL rejects text with a NUL character. */
    private static String withoutNul(String text) {
        return text == null ? null : text.replace('\0', '\ufffd');
    }
}
