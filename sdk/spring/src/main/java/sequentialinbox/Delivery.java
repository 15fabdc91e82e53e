package sequentialinbox;

import static java.nio.charset.StandardCharsets.UTF_8;

import sequentialinbox.Inbox.Message;

/**
 * A message as the inbox stores it, and as its handler sees it.
 *
 * @param isPolled the inbox has its content, so that is not sent back
 * @param isAlone it may have crashed a process
 */
record Delivery(Message message, boolean isPolled, boolean isAlone) {
    /** For a message from the application, even one that it has got from a poll. */
    static Delivery of(Message m, String headersToStore) {
        var headers = headersToStore == null ? null : Headers.clean(headersToStore);
        var stored = new Message(Texts.key(m.id()), Texts.key(m.context()), m.payload(), Texts.key(m.type()),
            m.position(), m.key(), headers);
        return new Delivery(stored, false, false);
    }

    /** For a handler, which may change the arrays. They are still needed for a repeat, or to store the message. */
    Message copyOfMessage() {
        var m = message;
        return new Message(m.id(), m.context(), m.payload() == null ? null : m.payload().clone(), m.type(), m.position(),
            m.key() == null ? null : m.key().clone(), m.headers(), m.attempts());
    }

    /** How many bytes of it a call sends. */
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

    boolean isInContextOf(Delivery other) {
        return message.context() != null && message.context().equals(other.message.context());
    }
}
