import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HexFormat;
import sequentialinbox.internal.inbox.Texts;

/** Prints what the Spring starter makes of each argument as a Kafka key, for suite/tools/texts.rs. Both are in hex. */
final class SpringTexts {
    private SpringTexts() {}

    static void main(String[] keys) {
        var hex = HexFormat.of();
        for (var key : keys) IO.println(hex.formatHex(Texts.key(hex.parseHex(key)).getBytes(UTF_8)));
    }
}
