package app;

import org.junit.jupiter.api.BeforeEach;

/** Each test gets the same kind of application. */
abstract class WithApplication extends WithDatabase {
    @BeforeEach
    void startApplication() {
        start(parts());
    }

    Object[] parts() {
        return new Object[0];
    }
}
