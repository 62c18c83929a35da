package io.github.permitd.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.Inet4Address;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Turns a user's id into the name of a semaphore. All limiters must arrive at the same names, which
 * deploy/tests/webroutes/names_test.go lists.
 */
final class Names {
    private static final int MAX_BYTES = 200;
    private static final int HASH_DIGITS = 16;

    /** This leaves room for a slash, a tilde and the hash. */
    static final int MAX_LIMIT_BYTES = MAX_BYTES - HASH_DIGITS - 2;

    /** Matches a character that the server refuses in names. */
    private static final Pattern UNPRINTABLE =
            Pattern.compile("[\\p{Cc}\\u061C\\u200E\\u200F\\u2028-\\u202E\\u2066-\\u2069]");

    private static final Pattern ESCAPED = Pattern.compile("[%/\\p{Cs}]");
    private static final Pattern HASHED = Pattern.compile("~[0-9a-f]{" + HASH_DIGITS + "}\\z");

    // InetAddress alone would also take forms that other languages do not, such as 192.0.2.07.
    private static final String OCTET = "(?:25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)";
    private static final String IPV4 = OCTET + "(?:\\." + OCTET + "){3}";
    private static final String IPV6 = "(?:\\p{XDigit}{0,4}:){2,8}(?:\\p{XDigit}{0,4}|" + IPV4 + ")";
    private static final Pattern WITH_PORT =
            Pattern.compile("(?:(" + IPV4 + ")|\\[(" + IPV6 + "(?:%.+)?)]):(\\d{1,5})");
    private static final Pattern WITH_ZONE = Pattern.compile("(" + IPV6 + ")(?:%.+)?");

    private Names() {}

    static boolean isLimitName(String name) {
        return !name.isEmpty()
                && name.getBytes(UTF_8).length <= MAX_LIMIT_BYTES
                && !UNPRINTABLE.matcher(name).find();
    }

    /** Returns a valid name for any id that is not empty. */
    static String semaphore(String limit, String id) {
        if (isPlain(id) && limit.getBytes(UTF_8).length + id.length() < MAX_BYTES) {
            return limit + "/" + id;
        }
        String text = id.contains(":") ? addressOrEscaped(id) : escape(id);
        String name = limit + "/" + text;
        boolean fits = name.getBytes(UTF_8).length <= MAX_BYTES;
        return fits
                        && !UNPRINTABLE.matcher(text).find()
                        && !HASHED.matcher(text).find()
                ? name
                : shorten(limit, text);
    }

    /** Spares the usual id the patterns, none of which matches it. */
    private static boolean isPlain(String id) {
        return id.chars().allMatch(c -> c >= ' ' && c < '~' && c != '%' && c != '/' && c != ':');
    }

    /** Drops an address's port, and replaces a subscriber's IPv6 address with its /64. */
    private static String addressOrEscaped(String id) {
        Matcher withPort = WITH_PORT.matcher(id);
        boolean hasPort = withPort.matches() && Integer.parseInt(withPort.group(3)) <= 0xFFFF;
        String host = hasPort ? Objects.requireNonNullElse(withPort.group(1), withPort.group(2)) : id;
        Matcher ipv6 = WITH_ZONE.matcher(host);
        if (!ipv6.matches()) {
            return escape(host);
        }
        InetAddress address;
        try {
            address = InetAddress.ofLiteral(ipv6.group(1));
        } catch (IllegalArgumentException _) {
            return escape(id);
        }
        if (address instanceof Inet4Address) {
            return address.getHostAddress();
        }
        // No subscriber has a network below 2000::, or one with only a first group, such as fe80::.
        long network = ByteBuffer.wrap(address.getAddress()).getLong();
        if (network >>> 61 == 0 || network << 16 == 0) {
            return escape(host);
        }
        return address.getHostAddress().replaceFirst("(:0)*(:\\w+){4}$", "::/64");
    }

    private static String escape(String id) {
        return ESCAPED.matcher(id).replaceAll(match -> {
            int character = match.group().charAt(0);
            return (character < 0x80 ? "%%%02X" : "%%u%04X").formatted(character);
        });
    }

    private static String shorten(String limit, String text) {
        // The encoder stops before the first character that does not fit.
        CharBuffer start = CharBuffer.wrap(text);
        UTF_8.newEncoder().encode(start, ByteBuffer.allocate(MAX_LIMIT_BYTES - limit.getBytes(UTF_8).length), true);
        try {
            byte[] hash = MessageDigest.getInstance("SHA-256").digest(text.getBytes(UTF_8));
            String printable = UNPRINTABLE.matcher(start.flip()).replaceAll("");
            return limit + "/" + printable + "~" + HexFormat.of().formatHex(hash, 0, HASH_DIGITS / 2);
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException(e);
        }
    }
}
