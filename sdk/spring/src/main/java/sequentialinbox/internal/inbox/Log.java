package sequentialinbox.internal.inbox;

import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The starter has one logger, with the name of its public class. */
public final class Log {
    public static final Logger log = LoggerFactory.getLogger("sequentialinbox.Inbox");

    private Log() {}
}
