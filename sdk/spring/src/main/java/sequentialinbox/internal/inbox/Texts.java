package sequentialinbox.internal.inbox;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import java.util.HexFormat;
import java.util.stream.Collectors;

/**
 * Makes text that PostgreSQL can store. The server refuses NUL, and the driver turns a lone surrogate into a question
 * mark.
 */
public final class Texts {
    private static final HexFormat HEX = HexFormat.of();

    private Texts() {}

    /**
     * Converts an id, a context or a type. Valid text stays as it is, and other text is written in hexadecimal, because
     * replacing the invalid characters could make different ids equal.
     */
    public static String key(String text) {
        if (text == null || isValid(text)) return text;
        return text.codePoints().mapToObj(it -> HEX.formatHex(utf8(it))).collect(Collectors.joining("", "\\x", ""));
    }

    /** Returns the bytes as text if they are UTF-8 without NUL, and otherwise in hexadecimal. */
    public static String key(byte[] bytes) {
        var text = new String(bytes, UTF_8);
        var isText = text.indexOf(0) < 0 && Arrays.equals(text.getBytes(UTF_8), bytes);
        return isText ? text : "\\x" + HEX.formatHex(bytes);
    }

    /** Replaces each invalid character with U+FFFD. */
    public static String clean(String text) {
        if (isValid(text)) return text;
        var characters = text.codePoints().map(it -> isValid(it) ? it : 0xfffd).toArray();
        return new String(characters, 0, characters.length);
    }

    /** Escapes all characters but those of ASCII, which every database encoding has. */
    public static String ascii(String text) {
        return text.chars().mapToObj(it -> it < 128 ? Character.toString(it) : "\\u%04x".formatted(it))
            .collect(Collectors.joining());
    }

    private static boolean isValid(String text) {
        return text.codePoints().allMatch(Texts::isValid);
    }

    private static boolean isValid(int codePoint) {
        return codePoint != 0 && !isSurrogate(codePoint);
    }

    private static boolean isSurrogate(int codePoint) {
        return codePoint >= Character.MIN_SURROGATE && codePoint <= Character.MAX_SURROGATE;
    }

    /** Unlike Java's encoder, this gives a lone surrogate the three bytes of its code point. */
    private static byte[] utf8(int codePoint) {
        if (!isSurrogate(codePoint)) return Character.toString(codePoint).getBytes(UTF_8);
        return new byte[] {(byte) 0xed, (byte) (0x80 | ((codePoint >> 6) & 0x3f)), (byte) (0x80 | (codePoint & 0x3f))};
    }
}
