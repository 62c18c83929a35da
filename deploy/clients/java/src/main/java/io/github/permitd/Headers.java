package io.github.permitd;

import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Pattern;

/**
 * The headers for a sign-in proxy. No error made here quotes them, since any part of a malformed header may be a
 * secret.
 */
final class Headers {
    private static final Pattern NAME = Pattern.compile("[\\w!#$%&'*+.^`|~-]+");
    private static final Pattern VALUE = Pattern.compile("[ -~]+");
    private static final Pattern OWN_NAME =
            Pattern.compile("accept|connection|expect|host|transfer-encoding|upgrade|(content|sec-websocket)-.*");

    private Headers() {}

    /** Splits PERMITD_HEADERS, which has one "Name: value" on each line. */
    static List<Map.Entry<String, String>> split(String text) {
        return text.replaceFirst("^\\uFEFF", "")
                .lines()
                .filter(line -> !line.isBlank())
                .map(line -> line.strip().split(":", 2))
                .map(parts -> Map.entry(parts[0], parts.length == 2 ? parts[1] : ""))
                .toList();
    }

    /**
     * Returns the headers by their names in lower case, or throws IllegalArgumentException for one that cannot be sent.
     */
    static Map<String, String> checked(Collection<Map.Entry<String, String>> given, boolean hasToken) {
        Map<String, String> headers = new HashMap<>();
        for (Map.Entry<String, String> header : given) {
            String invalid = "invalid header number " + (headers.size() + 1);
            String name = header.getKey().toLowerCase(Locale.ROOT);
            String value = header.getValue() == null ? "" : header.getValue().strip();
            if (!NAME.matcher(name).matches() || !VALUE.matcher(value).matches()) {
                throw new IllegalArgumentException(
                        invalid + ": it needs a name and a value in ASCII, as in the line \"Name: value\"");
            }
            if (OWN_NAME.matcher(name).matches()
                    || headers.containsKey(name)
                    || hasToken && name.equals("authorization")) {
                throw new IllegalArgumentException(invalid + ": the client already sends a header of that name");
            }
            if (name.startsWith("proxy-")) {
                throw new IllegalArgumentException(
                        invalid + ": the JDK sends headers that begin with Proxy- only to a forward proxy");
            }
            headers.put(name, value);
        }
        return headers;
    }
}
