package sequentialinbox.internal.kafka;

import static java.nio.charset.StandardCharsets.UTF_8;
import static sequentialinbox.internal.kafka.CloudEventsReader.refusal;

import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.util.Base64;
import java.util.HashMap;
import java.util.Map;
import sequentialinbox.CloudEvents.Event;
import tools.jackson.core.JacksonException;
import tools.jackson.core.JsonParser;
import tools.jackson.core.JsonToken;
import tools.jackson.core.ObjectReadContext;
import tools.jackson.core.StreamReadConstraints;
import tools.jackson.core.json.JsonFactory;

/** A record's payload, which may be an event in the JSON format of structured mode. */
final class CloudEventsJson {
    /** The data is passed on as it is, so its limits are those of the application's own parser. */
    private static final JsonFactory JSON = JsonFactory.builder().streamReadConstraints(StreamReadConstraints.builder()
        .maxNestingDepth(Integer.MAX_VALUE).maxNumberLength(Integer.MAX_VALUE).maxStringLength(Integer.MAX_VALUE)
        .maxNameLength(Integer.MAX_VALUE).build()).build();
    private static final String BYTE_ORDER_MARK = "\ufeff";

    /**
     * The value of one of the object's members.
     *
     * @param text the content of a string, and otherwise the same as json
     * @param json the value as the payload spells it, so that numbers keep their digits
     */
    private record Value(JsonToken kind, String text, String json) {
        boolean isNull() {
            return kind == JsonToken.VALUE_NULL;
        }

        boolean isString() {
            return kind == JsonToken.VALUE_STRING;
        }
    }

    /** It is empty if the payload is missing or not UTF-8. */
    private final String text;
    /** It is null if the payload is not a JSON object. */
    private final Map<String, Value> members;

    CloudEventsJson(byte[] payload) {
        text = payload == null ? "" : text(payload);
        members = members(text.toCharArray());
    }

    boolean isObject() {
        return members != null;
    }

    boolean hasSpecversion() {
        return isObject() && members.containsKey("specversion");
    }

    boolean isBatch() {
        return text.stripLeading().startsWith("[") && text.contains("\"specversion\"");
    }

    /**
     * Returns the object as an event. The data's type may be null, and is from the header content-type, to which some
     * producers move the attribute datacontenttype.
     */
    Event read(String dataType) {
        var data = members.get("data");
        var base64 = members.get("data_base64");
        var attributes = attributes(members);
        if (dataType != null && (isJson(dataType) || data == null || data.isNull() || data.isString())) {
            attributes.putIfAbsent(CloudEventsReader.DATA_TYPE, dataType);
        }
        if (base64 == null || base64.isNull()) {
            return new Event(attributes, data == null ? null : bytes(data, attributes.get(CloudEventsReader.DATA_TYPE)));
        }
        if (data != null && !data.isNull()) throw refusal("it has both data and data_base64");
        return new Event(attributes, decode(base64));
    }

    private static String text(byte[] payload) {
        try {
            var text = UTF_8.newDecoder().decode(ByteBuffer.wrap(payload)).toString();
            return text.startsWith(BYTE_ORDER_MARK) ? text.substring(1) : text;
        } catch (CharacterCodingException _) {
            return "";
        }
    }

    private static Map<String, Value> members(char[] source) {
        try (var json = JSON.createParser(ObjectReadContext.empty(), source)) {
            if (json.nextToken() != JsonToken.START_OBJECT) return null;
            var members = new HashMap<String, Value>();
            while (json.nextToken() == JsonToken.PROPERTY_NAME) members.put(json.currentName(), nextValue(json, source));
            return json.nextToken() == null ? members : null;
        } catch (JacksonException _) {
            return null; // the parser's error is not passed on, because its text can quote the data
        }
    }

    private static Value nextValue(JsonParser json, char[] source) {
        var kind = json.nextToken();
        if (kind != JsonToken.VALUE_STRING && kind.isScalarValue()) return new Value(kind, json.getString(), json.getString());
        var start = (int) json.currentTokenLocation().getCharOffset();
        var content = kind == JsonToken.VALUE_STRING ? json.getString() : null;
        json.skipChildren();
        var spelling = new String(source, start, (int) json.currentLocation().getCharOffset() - start);
        return new Value(kind, content == null ? spelling : content, spelling);
    }

    private static Map<String, String> attributes(Map<String, Value> members) {
        var attributes = new HashMap<String, String>();
        members.forEach((name, value) -> {
            if (value.isNull() || name.equals("data") || name.equals("data_base64")) return;
            var isRequired = CloudEventsReader.REQUIRED.contains(name);
            if (isRequired && !value.isString()) throw refusal("the attribute " + name + " is no string");
            if (!value.kind.isScalarValue()) throw refusal("the attribute " + name + " is an object or an array");
            attributes.put(name, value.text);
        });
        return attributes;
    }

    /** Returns the bytes that the same event would have as its payload in binary mode. */
    private static byte[] bytes(Value data, String contentType) {
        if (contentType == null || isJson(contentType)) return data.json.getBytes(UTF_8);
        if (data.isNull()) return null;
        if (!data.isString()) throw refusal("its data is no string, although its datacontenttype is not JSON");
        if (!UTF_8.newEncoder().canEncode(data.text)) throw refusal("its data is not valid Unicode");
        return data.text.getBytes(UTF_8);
    }

    private static boolean isJson(String contentType) {
        var type = CloudEventsReader.mediaType(contentType);
        return type.endsWith("/json") || type.endsWith("+json");
    }

    private static byte[] decode(Value base64) {
        if (!base64.isString()) throw refusal("its data_base64 is no string");
        try {
            return Base64.getDecoder().decode(base64.text);
        } catch (IllegalArgumentException _) {
            throw refusal("its data_base64 is not base64");
        }
    }
}
