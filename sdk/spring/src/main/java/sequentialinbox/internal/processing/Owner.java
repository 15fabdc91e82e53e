package sequentialinbox.internal.processing;

/** The worker thread that runs a handler's transaction. It is told about it, and can cancel it at shutdown. */
public interface Owner {
    void onStart(Supervisor attempt);

    /** The current transaction has lost its connection after inbox_take, so its message may be the cause. */
    void onLostConnection();

    /** Whether the application is stopping, and the consumer's shutdownTimeout has passed. */
    boolean isCancelled();
}
