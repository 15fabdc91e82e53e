package sequentialinbox.internal.processing;

import java.util.List;

/**
 * How the transaction has ended.
 *
 * @param taken for each delivery, whether the inbox has given it to the handler; empty if inbox_take has failed
 * @param error null if there was none. An error of a callback after the commit does not undo the commit
 * @param culprit the index of the delivery whose handler has failed, or NOBODY
 * @param isOutage whether the database is to blame for the error, and not the message, although its handler has run
 */
record Result(List<Boolean> taken, boolean isCommitted, Throwable error, int culprit, boolean isOutage) {
    static final int NOBODY = -1;

    boolean hasFailed() {
        return error != null && !isCommitted;
    }
}
