package shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import sequentialinbox.Inbox;

/** The starter of 0.16.0 has added no public item. A message that fails for good leaves none of its writes. */
@EnableAutoConfiguration
class Run {
    public static void main(String[] arguments) {
        var results = System.out;
        System.setOut(System.err);
        try (var app = SpringApplication.run(Run.class, arguments)) {
            var jdbc = app.getBean(JdbcTemplate.class);
            var consumer = app.getBean(Inbox.class).consumer("checked", message -> {
                jdbc.update("INSERT INTO checked VALUES (?)", message.id());
                if (message.id().equals("bad")) {
                    throw new Inbox.Permanent("it is invalid");
                }
            });
            for (var id : new String[] {"bad", "good"}) {
                results.println(id + " " + consumer.process(new Inbox.Message(id, null, null)));
            }
            results.println(jdbc.queryForList("SELECT id FROM checked", String.class));
        }
    }
}
