package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.ArrayList;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.boot.SpringApplication;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;

/** Plays the broker for the example of 0.6.0, uses the other public names of its Inbox.java, and prints the effects. */
@Import({Inbox.class, Inbox.Transactions.class})
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(new Class<?>[] {Shop.class, Run.class}, arguments)) {
            var jdbc = app.getBean(JdbcTemplate.class);
            jdbc.update("INSERT INTO stock VALUES (1, 10)");
            for (var event : new String[] {"evt-1 {\"sku\":1}", "evt-1 {\"sku\":1}", "evt-2 {\"sku\":1}", "evt-3 {"}) {
                var words = event.split(" ");
                var record = new ConsumerRecord<>("orders", 0, 0, "order-4711".getBytes(UTF_8), words[1].getBytes(UTF_8));
                record.headers().add(app.getEnvironment().getProperty("inbox.id-header", "id"), words[0].getBytes(UTF_8));
                app.getBean(Orders.class).listen(record);
            }

            var seen = new ArrayList<String>();
            var inbox = new Inbox(jdbc, app.getBean(Inbox.Transactions.class));
            var policy = new Inbox.Policy(Inbox.Policy.DEFAULT.maxAttempts(), Duration.ZERO, Duration.ofSeconds(30));
            Inbox.Handler handler = message -> {
                seen.add(message.header("trace"));
                throw seen.size() == 1 ? new Inbox.Postpone(Duration.ZERO) : new Inbox.Permanent("refused");
            };
            Inbox.Consumer consumer = inbox.consumer("audit", policy, handler);
            consumer.put(new Inbox.Message("evt-4", null, new byte[0], null, null, null, "{\"trace\": \"t-1\"}"));
            consumer.drain();

            results.println(seen);
            results.println(jdbc.queryForList("SELECT message_id, order_id FROM reservation ORDER BY number"));
            results.println(jdbc.queryForList("SELECT name, status, attempts FROM inbox.inbox_messages ORDER BY id"));
        }
    }
}
