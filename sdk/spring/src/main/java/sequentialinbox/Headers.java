package sequentialinbox;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonToken;
import java.io.IOException;
import java.io.StringWriter;
import java.io.UncheckedIOException;
import java.util.Map;
import java.util.regex.Pattern;

/** The headers of a message, which are a JSON object. */
final class Headers {
    private static final JsonFactory JSON = new JsonFactory();

    /** JSON escapes. Group 1 has those that are valid, but could be mistaken for the start of an invalid one. */
    private static final Pattern ESCAPES = Pattern.compile(
        "(\\\\\\\\|\\\\ud[89ab]\\p{XDigit}{2}\\\\ud[c-f]\\p{XDigit}{2})|\\\\u0000|\\\\ud[89a-f]\\p{XDigit}{2}",
        Pattern.CASE_INSENSITIVE);

    private Headers() {}

    static String write(Map<String, String> headers) {
        var text = new StringWriter();
        try (var json = JSON.createGenerator(text)) {
            json.writeStartObject();
            for (var header : headers.entrySet()) json.writeStringField(header.getKey(), header.getValue());
            json.writeEndObject();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        return text.toString();
    }

    /** Returns a string, a number or a boolean as text, and null for anything else. As in jsonb, the last one wins. */
    static String find(String headers, String name) {
        String found = null;
        try (var json = JSON.createParser(headers)) {
            if (json.nextToken() != JsonToken.START_OBJECT) return null;
            while (json.nextToken() == JsonToken.FIELD_NAME) {
                var isWanted = json.currentName().equals(name);
                var value = json.nextToken();
                if (isWanted) found = value.isScalarValue() ? json.getValueAsString() : null;
                json.skipChildren();
            }
        } catch (IOException error) {
            throw new IllegalArgumentException("the headers are not valid JSON", error);
        }
        return found;
    }

    /** Replaces NUL and lone surrogates with U+FFFD, also where they are escaped, because jsonb refuses them. */
    static String clean(String headers) {
        var text = Texts.clean(headers);
        return text.contains("\\u") ? ESCAPES.matcher(text).replaceAll(it -> it.group(1) == null ? "\ufffd" : "$1") : text;
    }
}
