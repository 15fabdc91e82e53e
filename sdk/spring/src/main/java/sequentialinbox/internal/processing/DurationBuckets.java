package sequentialinbox.internal.processing;

import io.micrometer.core.instrument.Meter;
import io.micrometer.core.instrument.config.MeterFilter;
import io.micrometer.core.instrument.distribution.DistributionStatisticConfig;
import java.util.stream.DoubleStream;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/**
 * Makes the timer messaging.process.duration a histogram, with the buckets of OpenTelemetry's conventions for
 * messaging.
 */
@Configuration(proxyBeanMethods = false)
@ConditionalOnClass(MeterFilter.class)
public class DurationBuckets {
    /** The application's own buckets win, whichever filter runs first. */
    @Bean
    MeterFilter inboxDurationBuckets() {
        var nanos = DoubleStream.of(5, 10, 25, 50, 75, 100, 250, 500, 750, 1000, 2500, 5000, 7500, 10_000)
            .map(millis -> millis * 1e6).toArray();
        var buckets = DistributionStatisticConfig.builder().serviceLevelObjectives(nanos).build();
        return new MeterFilter() {
            @Override
            public DistributionStatisticConfig configure(Meter.Id id, DistributionStatisticConfig config) {
                return id.getName().equals(Span.NAME) ? config.merge(buckets) : config;
            }
        };
    }
}
