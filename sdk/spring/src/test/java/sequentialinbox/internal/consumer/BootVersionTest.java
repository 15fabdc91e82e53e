package sequentialinbox.internal.consumer;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class BootVersionTest {
    @ParameterizedTest
    @ValueSource(strings = {"3.5.16", "4.1.4"})
    void anOlderOneIsRefused(String version) {
        var error = assertThrows(IllegalStateException.class, () -> BootVersion.check(version));
        assertTrue(error.getMessage().contains("the application has " + version), error::getMessage);
    }

    @ParameterizedTest
    @ValueSource(strings = {"4.2.0", "4.2.2-SNAPSHOT", "4.10.0", "5.0.0-M1"})
    void aLaterOneIsAccepted(String version) {
        BootVersion.check(version);
    }
}
