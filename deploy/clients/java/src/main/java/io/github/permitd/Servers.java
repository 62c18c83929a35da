package io.github.permitd;

import java.io.IOException;
import java.io.InputStream;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.SocketAddress;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.http.HttpClient;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.util.Arrays;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Where the servers are and how to reach them. No error made here quotes a token or a password. */
final class Servers {
    private static final Pattern LOOPBACK = Pattern.compile("(?i)(.+\\.)?localhost\\.?|127(\\.\\d+){3}|\\[[0:]*:0*1]");

    /** The URL is http(s), without credentials or a trailing slash. */
    record Server(String url, String login) {
        /** The JDK's headers can carry only ASCII, so they leave any other token out. */
        Map<String, String> headers(String token) {
            if (!token.isEmpty()) {
                return isAscii(token) ? Map.of("Authorization", "Bearer " + token) : Map.of();
            }
            return login == null
                    ? Map.of()
                    : Map.of("Authorization", "Basic " + Base64.getEncoder().encodeToString(utf8(login)));
        }
    }

    final List<Server> list;
    final Token token;
    final HandshakeGuard guard = new HandshakeGuard();
    volatile boolean routed; // A URL has led to permitd, so a proxy's 404 is no sign of a wrong URL.
    private final Map<String, String> extraHeaders;
    private final Path caFile;
    // caVersion is the version of caFile that http trusts. It is null if there is no file to read again.
    private String caVersion;
    private HttpClient http;

    Servers(String urls, Token token, Collection<Map.Entry<String, String>> extraHeaders, SSLContext tls, Path caFile) {
        this.token = token;
        this.extraHeaders = Headers.checked(extraHeaders, !token.current().isEmpty());
        list = Arrays.stream(urls.split(","))
                .filter(url -> !url.isBlank())
                .map(url -> parse(url.strip()))
                .toList();
        if (list.isEmpty()) {
            throw invalidUrl();
        }
        this.caFile = caFile;
        boolean usesFile = tls == null && caFile != null;
        caVersion = usesFile ? versionOf(caFile) : null;
        http = newHttpClient(usesFile ? trusting(caFile) : tls);
    }

    /** Returns a client that trusts what the CA file has now, or its last valid content. */
    synchronized HttpClient http() {
        String version = caVersion == null ? null : versionOf(caFile);
        if (version != null && !version.equals(caVersion)) {
            try {
                http = newHttpClient(trusting(caFile));
                caVersion = version;
            } catch (IllegalArgumentException invalid) {
                // The file may be in the middle of being replaced.
            }
        }
        return http;
    }

    /** Returns what changes with a file's content. It is null for a missing file, and for a pipe, which could block. */
    private static String versionOf(Path file) {
        try {
            BasicFileAttributes info = Files.readAttributes(file, BasicFileAttributes.class);
            return info.isRegularFile() ? info.fileKey() + " " + info.size() + " " + info.lastModifiedTime() : null;
        } catch (IOException missing) {
            return null;
        }
    }

    private HttpClient newHttpClient(SSLContext tls) {
        HttpClient.Builder builder = HttpClient.newBuilder()
                .version(HttpClient.Version.HTTP_1_1)
                .executor(guard)
                .cookieHandler(guard)
                .proxy(new Proxies());
        return (tls == null ? builder : builder.sslContext(tls)).build();
    }

    /**
     * Returns the headers of a request or a handshake. They reach no other host, since the HTTP client follows no
     * redirect.
     */
    Map<String, String> headers(Server server, String token) {
        Map<String, String> headers = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);
        headers.putAll(server.headers(token));
        headers.putAll(extraHeaders);
        return headers;
    }

    /** Returns the subprotocols to offer besides the first. They carry a token that no header can. */
    static String[] subprotocols(String token) {
        if (isAscii(token)) {
            return new String[] {"permitd.v1", "permitd.revoke"};
        }
        String encoded = Base64.getUrlEncoder().withoutPadding().encodeToString(utf8(token));
        return new String[] {"permitd.v1", "permitd.revoke", "permitd.token." + encoded};
    }

    private static boolean isAscii(String text) {
        return text.matches("\\p{ASCII}*");
    }

    private static byte[] utf8(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private static Server parse(String url) {
        URI uri;
        try {
            uri = new URI(url.contains("://") ? url : "http://" + url);
        } catch (URISyntaxException quotesTheUrl) {
            throw invalidUrl();
        }
        String scheme = String.valueOf(uri.getScheme()).toLowerCase(Locale.ROOT).replaceFirst("^ws", "http");
        if (!scheme.matches("https?")
                || uri.getHost() == null
                || uri.getPort() > 65535
                || uri.getQuery() != null
                || uri.getFragment() != null) {
            throw invalidUrl();
        }
        String port = uri.getPort() < 0 ? "" : ":" + uri.getPort();
        return new Server(
                scheme + "://" + uri.getHost() + port + uri.getRawPath().replaceFirst("/+$", ""), uri.getUserInfo());
    }

    private static IllegalArgumentException invalidUrl() {
        return new IllegalArgumentException(
                "invalid server URL: use host:port or http(s)://host:port/prefix, "
                        + "with commas between servers and no underscore in a host");
    }

    private static SSLContext trusting(Path pemFile) {
        try (InputStream in = Files.newInputStream(pemFile)) {
            KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
            store.load(null, null);
            for (Certificate certificate :
                    CertificateFactory.getInstance("X.509").generateCertificates(in)) {
                store.setCertificateEntry("ca" + store.size(), certificate);
            }
            if (store.size() == 0) {
                throw new CertificateException("the file is empty");
            }
            TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(store);
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            return context;
        } catch (IOException | GeneralSecurityException e) {
            throw new IllegalArgumentException("cannot read CA certificates from " + pemFile + ": " + e, e);
        }
    }

    /** The JVM's proxies, except for loopback addresses. */
    private static final class Proxies extends ProxySelector {
        @Override
        public List<Proxy> select(URI uri) {
            ProxySelector system = ProxySelector.getDefault();
            return system == null || LOOPBACK.matcher(uri.getHost()).matches()
                    ? List.of(Proxy.NO_PROXY)
                    : system.select(uri);
        }

        @Override
        public void connectFailed(URI uri, SocketAddress address, IOException error) {}
    }
}
