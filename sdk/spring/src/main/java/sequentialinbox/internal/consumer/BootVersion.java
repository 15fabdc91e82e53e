package sequentialinbox.internal.consumer;

import java.lang.module.ModuleDescriptor.Version;
import org.springframework.util.Assert;

/**
 * Refuses an older Spring Boot than the starter is built for. The application's version overrides the starter's, and
 * with Spring Boot 3, it would start without the health indicator, so that nothing would report a stuck worker.
 */
final class BootVersion {
    private static final Version OLDEST = Version.parse("4.2");

    private BootVersion() {}

    static void check(String version) {
        Assert.state(Version.parse(version).compareTo(OLDEST) >= 0,
            () -> "the inbox needs Spring Boot " + OLDEST + " or later, but the application has " + version + ": upgrade it");
    }
}
