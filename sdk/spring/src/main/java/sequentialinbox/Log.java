package sequentialinbox;

import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The starter has one logger, with the name of its public class. */
final class Log {
    static final Logger log = LoggerFactory.getLogger("sequentialinbox.Inbox");

    private Log() {}
}
