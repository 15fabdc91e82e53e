package shop;

import java.sql.Connection;
import org.postgresql.PGConnection;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import sequentialinbox.Inbox;

/** The starter of 0.14.0 has added no public item. A handler that leaves a COPY unfinished has failed. */
@EnableAutoConfiguration
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var jdbc = app.getBean(JdbcTemplate.class);
            var consumer = app.getBean(Inbox.class).consumer("archived", message -> {
                if (message.id().equals("plain")) return;
                jdbc.execute((Connection it) -> it.unwrap(PGConnection.class).getCopyAPI().copyIn("COPY archive FROM STDIN"));
            });
            for (var id : new String[] {"unfinished", "plain"}) {
                results.println(id + " " + consumer.process(new Inbox.Message(id, null, null)));
            }
        }
    }
}
