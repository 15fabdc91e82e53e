package shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import sequentialinbox.Inbox;

/** The starter of 0.12.0 has added no public item. A refused COMMIT uses an attempt, unless the disk is full. */
@EnableAutoConfiguration
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var jdbc = app.getBean(JdbcTemplate.class);
            var consumer = app.getBean(Inbox.class)
                .consumer("deferred", message -> jdbc.update("INSERT INTO refusal VALUES (?)", message.id()));
            for (var condition : new String[] {"out_of_memory", "disk_full"}) {
                results.println(condition + " " + consumer.process(new Inbox.Message(condition, null, null)));
            }
        }
    }
}
