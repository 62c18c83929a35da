package io.github.permitd;

import java.io.IOException;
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

    /** The token's file even if that is a pipe, or null. */
    private final Path source;

    private volatile String last;

    private Token(String token, Path source) {
        this.last = token;
        this.source = source;
        // Reading a pipe again could block.
        this.file = source != null && Files.isRegularFile(source) ? source : null;
    }

    static Token of(String token) {
        return new Token(checked(token == null ? "" : token), null);
    }

    static Token in(Path file) {
        try {
            return new Token(read(file), file);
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

    /** Returns the error, or a refusal that names the token's file if that has had no token so far. */
    PermitdException blameEmptyFile(PermitdException error) {
        boolean isCause = error.kind().equals("unauthenticated") && source != null && last.isEmpty();
        return isCause ? error.withDetail("the token file " + source + " is empty") : error;
    }

    /** Deleting the NULs and the byte order mark also makes an ASCII token in UTF-16 readable. */
    private static String read(Path file) throws IOException {
        String text = new String(Files.readAllBytes(file), StandardCharsets.UTF_8);
        return checked(text.replaceAll("\\A\\uFFFD{2}|\\x00", ""));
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
