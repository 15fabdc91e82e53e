package sequentialinbox;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonToken;
import java.io.IOException;
import java.io.StringWriter;
import java.io.UncheckedIOException;
import java.util.HashMap;
import java.util.Map;
import java.util.regex.Pattern;

/** The headers of a message, which are a JSON object. */
final class Headers {
    private static final JsonFactory JSON = new JsonFactory();
    /** The limit is 1 MiB of jsonb's text, in which a character can take three bytes. */
    private static final int SAFE_LENGTH = 1024 * 1024 / 3;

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

    /** Returns the headers unchanged if they are no object, or if they might then exceed the inbox's limit. */
    static String add(String headers, Map<String, String> more) {
        var added = write(more);
        if (headers == null) return added;
        var text = headers.strip();
        if (!text.startsWith("{") || text.length() + added.length() > SAFE_LENGTH) return headers;
        var rest = text.substring(1).strip();
        return added.substring(0, added.length() - 1) + (rest.startsWith("}") ? "" : ",") + rest;
    }

    /** Has a string, a number or a boolean as text, and null for anything else. As in jsonb, the last one wins. */
    static Map<String, String> read(String headers) {
        var found = new HashMap<String, String>();
        if (headers == null) return found;
        try (var json = JSON.createParser(headers)) {
            if (json.nextToken() != JsonToken.START_OBJECT) return found;
            while (json.nextToken() == JsonToken.FIELD_NAME) {
                var name = json.currentName();
                found.put(name, json.nextToken().isScalarValue() ? json.getValueAsString() : null);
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
