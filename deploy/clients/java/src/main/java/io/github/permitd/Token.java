package io.github.permitd;

import java.io.IOException;
import java.nio.charset.Charset;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Pattern;

/**
 * The token of a client, which may be replaced in its file. It is safe for concurrent use. No error made here quotes a
 * token.
 */
final class Token {
    private static final Pattern PADDING = Pattern.compile("(?U)\\A[\\s\\uFEFF]+|\\s+\\z");
    private static final Pattern INVALID = Pattern.compile("[\\p{Cc}\\uFFFD]");

    /** The file to read again, or null. */
    private final Path file;

    private volatile String last;

    private Token(String token, Path file) {
        this.last = token;
        this.file = file;
    }

    static Token of(String token) {
        return new Token(checked(token == null ? "" : token), null);
    }

    static Token in(Path file) {
        try {
            // Reading a pipe again could block.
            return new Token(read(file), Files.isRegularFile(file) ? file : null);
        } catch (IOException e) {
            throw new IllegalArgumentException("cannot read PERMITD_TOKEN_FILE: " + e, e);
        }
    }

    /** Returns the token that the file has now, or the last one if the file is unreadable, invalid or empty. */
    String current() {
        try {
            String token = file == null ? "" : read(file);
            if (!token.isEmpty()) {
                last = token;
            }
            return last;
        } catch (IOException | IllegalArgumentException beingReplaced) {
            return last;
        }
    }

    /** Recognizes UTF-16 by its byte order mark or by a first character in ASCII, as the command line does. */
    private static String read(Path file) throws IOException {
        byte[] bytes = Files.readAllBytes(file);
        Charset charset = StandardCharsets.UTF_8;
        if (bytes.length > 1 && (bytes[0] == (byte) 0xff || bytes[1] == 0)) {
            charset = StandardCharsets.UTF_16LE;
        } else if (bytes.length > 1 && (bytes[0] == (byte) 0xfe || bytes[0] == 0)) {
            charset = StandardCharsets.UTF_16BE;
        }
        return checked(new String(bytes, charset));
    }

    private static String checked(String text) {
        String token = PADDING.matcher(text).replaceAll("");
        if (INVALID.matcher(token).find()) {
            throw new IllegalArgumentException(
                    "invalid token: it must be one line of UTF-8 without control characters");
        }
        return token;
    }
}
