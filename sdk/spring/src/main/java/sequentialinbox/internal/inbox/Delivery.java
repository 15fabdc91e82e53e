package sequentialinbox.internal.inbox;

import static java.nio.charset.StandardCharsets.UTF_8;

import sequentialinbox.Inbox.Message;

/**
 * A message on its way to the handler, in the form in which the inbox stores it.
 *
 * @param isPolled whether it comes from inbox_poll. The inbox then has its content, so calls send only its identity
 * @param isAlone whether a process has crashed while it held this message, so that the message may be the cause. A
 *     process runs only one such message at a time
 * @param whenStored null, unless this message from the broker may be crashing the process. It is then stored instead of
 *     run, so that the inbox can count the crashes (K3), and this runs if the inbox has not had it before
 */
public record Delivery(Message message, boolean isPolled, boolean isAlone, Runnable whenStored) {
    /**
     * Makes the delivery of a message that the application passes in, with texts that PostgreSQL accepts. It never
     * counts as polled, even if the application has got the message from a worker.
     */
    public static Delivery of(Message m, String headersToStore) {
        var headers = headersToStore == null ? null : Headers.clean(headersToStore);
        var stored = new Message(Texts.key(m.id()), Texts.key(m.context()), m.payload(), Texts.key(m.type()),
            m.position(), m.key(), headers);
        return new Delivery(stored, false, false, null);
    }

    public Delivery toBeStored(Runnable whenStored) {
        return new Delivery(message, isPolled, isAlone, whenStored);
    }

    public boolean mustBeStored() {
        return whenStored != null;
    }

    /**
     * Returns the message for a handler. The arrays are copies, because the handler may change them, and the originals
     * are still needed to repeat or store the message.
     */
    public Message copyOfMessage() {
        var m = message;
        return new Message(m.id(), m.context(), m.payload() == null ? null : m.payload().clone(), m.type(), m.position(),
            m.key() == null ? null : m.key().clone(), m.headers(), m.attempts());
    }

    /** How many bytes of the message a call sends to the database. */
    long size() {
        var identity = size(message.id()) + size(message.context()) + size(message.type());
        return isPolled ? identity : identity + size(message.payload()) + size(message.key()) + size(message.headers());
    }

    private static long size(String text) {
        return text == null ? 0 : text.getBytes(UTF_8).length;
    }

    private static long size(byte[] bytes) {
        return bytes == null ? 0 : bytes.length;
    }

    public boolean isInContextOf(Delivery other) {
        return message.context() != null && message.context().equals(other.message.context());
    }
}
