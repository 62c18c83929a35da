package io.github.permitd;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import com.google.gson.JsonParser;
import com.google.gson.JsonPrimitive;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import java.util.stream.StreamSupport;

/** A JSON object from the server, which leaves out fields that are zero or empty. It uses only what Gson 2.9 has. */
record Message(JsonObject json, String type) {
    /** The server accepts 64 KiB. The rest is for the fields that an attempt adds, such as ref and place. */
    private static final int MAX_BYTES = 63 * 1024;

    // A character has at most the six bytes of an escape. A key or a value also has two quotes and a separator.
    private static final int ESCAPE_BYTES = 6;
    private static final int PUNCTUATION_BYTES = 3;

    private static final int MAX_DEPTH = 64;
    private static final Gson GSON = new GsonBuilder().disableHtmlEscaping().create();

    Message(JsonObject json) {
        this(json, json.get("type") instanceof JsonPrimitive type ? type.getAsString() : "");
    }

    static Message empty() {
        return new Message(new JsonObject());
    }

    static Message parse(String text) {
        checkDepth(text);
        return new Message(JsonParser.parseString(text).getAsJsonObject());
    }

    /** Before Gson 2.12, the parser has no limit of its own, and a few megabytes of "[" would fill the heap. */
    private static void checkDepth(String text) {
        int depth = 0;
        boolean inString = false;
        for (int i = 0; i < text.length() && depth <= MAX_DEPTH; i++) {
            switch (text.charAt(i)) {
                case '\\' -> i++;
                case '"' -> inString = !inString;
                case '[', '{' -> depth += inString ? 0 : 1;
                case ']', '}' -> depth -= inString ? 0 : 1;
                default -> {}
            }
        }
        if (depth > MAX_DEPTH) {
            throw new JsonParseException("invalid response from the server: it is nested too deeply");
        }
    }

    static String encode(Map<String, ?> fields) {
        return GSON.toJson(fields, Map.class);
    }

    /** Throws in the caller's thread for what would otherwise break the connection of all leases. */
    static void checkSendable(Map<String, ?> fields) {
        if (mostBytes(fields) <= MAX_BYTES) {
            return;
        }
        String text = encode(fields);
        if (!isUnicode(text)) {
            throw new IllegalArgumentException("the request has a string that is not valid Unicode");
        }
        int size = text.getBytes(StandardCharsets.UTF_8).length;
        if (size > MAX_BYTES) {
            throw new IllegalArgumentException("the request has " + size + " bytes, the limit is " + MAX_BYTES
                    + "; send fewer or shorter attributes");
        }
    }

    /** Bounds the size of a value's JSON without encoding it. A surrogate counts as too much, since it may be alone. */
    private static long mostBytes(Object value) {
        long bytes = PUNCTUATION_BYTES;
        if (value instanceof Map<?, ?> map) {
            for (Map.Entry<?, ?> entry : map.entrySet()) {
                bytes += mostBytes(entry.getKey()) + mostBytes(entry.getValue());
            }
            return bytes;
        }
        String text = value.toString();
        for (int i = 0; i < text.length(); i++) {
            bytes += Character.isSurrogate(text.charAt(i)) ? MAX_BYTES : ESCAPE_BYTES;
        }
        return bytes;
    }

    /** Returns false for a text with half of a surrogate pair, which the JDK would send as a question mark. */
    static boolean isUnicode(String text) {
        return StandardCharsets.UTF_8.newEncoder().canEncode(text);
    }

    /** Rounds up, since zero has a meaning of its own. */
    static String duration(Duration value) {
        if (value.isNegative()) {
            throw new IllegalArgumentException("negative duration: " + value);
        }
        return value.plusNanos(999_999).toMillis() + "ms";
    }

    boolean has(String field) {
        JsonElement value = json.get(field);
        return value != null && !value.isJsonNull();
    }

    boolean is(String other) {
        return type.equals(other);
    }

    String text(String field) {
        JsonElement value = json.get(field);
        return value == null || value.isJsonNull() ? "" : value.getAsString();
    }

    String requiredText(String field) {
        String value = text(field);
        if (value.isEmpty()) {
            throw new JsonParseException("invalid response from the server: " + type + " lacks the field " + field);
        }
        return value;
    }

    long number(String field) {
        return has(field) ? json.get(field).getAsLong() : 0;
    }

    Message object(String field) {
        return new Message(has(field) ? json.getAsJsonObject(field) : new JsonObject());
    }

    <T> List<T> list(String field, Function<JsonElement, T> convert) {
        return has(field)
                ? StreamSupport.stream(json.getAsJsonArray(field).spliterator(), false)
                        .map(convert)
                        .toList()
                : List.of();
    }

    Map<String, Long> numbers(String field) {
        Map<String, Long> numbers = new HashMap<>();
        object(field)
                .json
                .entrySet()
                .forEach(entry -> numbers.put(entry.getKey(), entry.getValue().getAsLong()));
        return Map.copyOf(numbers);
    }
}
