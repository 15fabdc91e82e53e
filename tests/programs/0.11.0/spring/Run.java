package shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import sequentialinbox.Inbox;

/** The starter of 0.11.0 has added no public item. A lack of memory uses an attempt only in the handler. */
@EnableAutoConfiguration
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var jdbc = app.getBean(JdbcTemplate.class);
            var consumer = app.getBean(Inbox.class)
                .consumer("greedy", message -> jdbc.execute("DO 'BEGIN RAISE out_of_memory; END'"));
            for (var place : new String[] {"take", "handler"}) {
                results.println(place + " " + consumer.process(new Inbox.Message(place, place, null, null, 1L, null, null)));
            }
        }
    }
}
