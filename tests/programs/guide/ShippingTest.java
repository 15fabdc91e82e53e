package shop;

import static java.util.stream.Collectors.joining;
import static org.junit.jupiter.api.Assertions.assertEquals;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.jdbc.core.JdbcTemplate;

/**
 * Tests "Release conditions" of docs/spring-reference.md. With the properties of the guide's test, both share an
 * application.
 */
@SpringBootTest(properties = {
    "spring.datasource.url=${TEST_DATASOURCE_URL}", "spring.kafka.listener.auto-startup=false", "inbox.workers.enabled=false"})
@ExtendWith(OutputCaptureExtension.class)
class ShippingTest {
    @Autowired Shipping shipping;
    @Autowired JdbcTemplate jdbc;

    @ParameterizedTest
    @CsvSource({
        "order.shipped order.paid order.paid order.placed, paid placed shipped",
        "order.shipped order.placed credit.granted order.shipped, placed granted shipped"})
    void aShipmentWaitsForItsConditions(String topics, String steps, CapturedOutput output) {
        jdbc.execute("SELECT inbox.inbox_reset()");
        for (var topic : topics.split(" ")) {
            var record = new ConsumerRecord<>(topic, 0, 0, "order-7".getBytes(), "{}".getBytes());
            record.headers().add("id", ("event-of-" + topic).getBytes());
            shipping.listen(record);
            shipping.consumer.drain();
        }
        var printed = output.getOut().lines().filter(it -> it.startsWith("order-7 "));
        assertEquals(steps, printed.map(it -> it.split(" ")[1]).collect(joining(" ")));
        assertEquals("CLOSED", jdbc.queryForObject("SELECT state FROM inbox.inbox_sequences", String.class));
    }
}
