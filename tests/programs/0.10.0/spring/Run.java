package shop;

import java.time.Duration;
import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.dao.DataAccessException;
import sequentialinbox.Inbox;

/** The starter of 0.10.0 has added no public item. It raises an unexpected error of the take instead of postponing. */
@EnableAutoConfiguration
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var policy = new Inbox.Policy(10, Duration.ofSeconds(10), Duration.ofSeconds(30), Duration.ofSeconds(20));
            var consumer = app.getBean(Inbox.class).consumer("refused", policy, message -> {});
            for (var sqlstate : List.of("XX000", "55P03")) {
                var message = new Inbox.Message(sqlstate, sqlstate, null, null, 1L, null, null);
                try {
                    results.println(sqlstate + " " + consumer.process(message));
                } catch (DataAccessException error) {
                    results.println(sqlstate + " is raised");
                }
            }
        }
    }
}
