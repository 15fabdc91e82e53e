package sequentialinbox.internal.inbox;

import java.io.StringWriter;
import java.util.HashMap;
import java.util.Map;
import java.util.regex.Pattern;
import tools.jackson.core.JacksonException;
import tools.jackson.core.JsonToken;
import tools.jackson.core.ObjectReadContext;
import tools.jackson.core.ObjectWriteContext;
import tools.jackson.core.StreamReadConstraints;
import tools.jackson.core.json.JsonFactory;

/** The headers of a message, which are a JSON object. */
public final class Headers {
    /** The inbox accepts deeply nested headers, and Jackson's default would refuse to read more than 500 levels. */
    private static final JsonFactory JSON = JsonFactory.builder()
        .streamReadConstraints(StreamReadConstraints.builder().maxNestingDepth(1000).build()).build();
    /** The inbox accepts headers of up to 1 MiB as jsonb's text, in which one Java character can take three bytes. */
    private static final int SAFE_LENGTH = 1024 * 1024 / 3;

    /**
     * Finds the JSON escapes that jsonb refuses: NUL and lone surrogates. Group 1 matches an escaped backslash and a
     * surrogate pair, which are valid, and are matched only so that no part of them is taken for an invalid escape.
     */
    private static final Pattern ESCAPES = Pattern.compile(
        "(\\\\\\\\|\\\\ud[89ab]\\p{XDigit}{2}\\\\ud[c-f]\\p{XDigit}{2})|\\\\u0000|\\\\ud[89a-f]\\p{XDigit}{2}",
        Pattern.CASE_INSENSITIVE);

    private Headers() {}

    public static String write(Map<String, String> headers) {
        var text = new StringWriter();
        try (var json = JSON.createGenerator(ObjectWriteContext.empty(), text)) {
            json.writeStartObject();
            headers.forEach(json::writeStringProperty);
            json.writeEndObject();
        }
        return text.toString();
    }

    /**
     * Adds more headers. Returns the old ones unchanged if they are no JSON object, or if the result might exceed the
     * inbox's limit.
     */
    public static String add(String headers, Map<String, String> more) {
        var added = write(more);
        if (headers == null) return added;
        var text = headers.strip();
        if (!text.startsWith("{") || text.length() + added.length() > SAFE_LENGTH) return headers;
        var rest = text.substring(1).strip();
        return added.substring(0, added.length() - 1) + (rest.startsWith("}") ? "" : ",") + rest;
    }

    /**
     * Returns each header whose value is a string, a number or a boolean as text, and any other as null. If a name
     * occurs twice, the last value wins, as in jsonb.
     */
    public static Map<String, String> read(String headers) {
        var found = new HashMap<String, String>();
        if (headers == null) return found;
        try (var json = JSON.createParser(ObjectReadContext.empty(), headers)) {
            if (json.nextToken() != JsonToken.START_OBJECT) return found;
            while (json.nextToken() == JsonToken.PROPERTY_NAME) {
                var name = json.currentName();
                found.put(name, json.nextToken().isScalarValue() ? json.getValueAsString() : null);
                json.skipChildren();
            }
        } catch (JacksonException error) {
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
