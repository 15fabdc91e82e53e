package shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import sequentialinbox.Inbox;

/** The starter of 0.15.0 has added no public item. A redelivered message writes nothing. */
@EnableAutoConfiguration
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var jdbc = app.getBean(JdbcTemplate.class);
            var consumer = app.getBean(Inbox.class)
                .consumer("noted", message -> jdbc.update("INSERT INTO note VALUES (?)", message.id()));
            for (var id : new String[] {"a", "a", "b"}) {
                results.println(id + " " + consumer.process(new Inbox.Message(id, null, null)));
            }
            results.println(jdbc.queryForList("SELECT id FROM note ORDER BY id", String.class));
        }
    }
}
