package io.github.permitd;

import java.nio.file.Path;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import javax.net.ssl.SSLContext;

/**
 * A client of permitd. It is safe for concurrent use, shares one connection among its leases, and starts only daemon
 * threads.
 *
 * <pre>{@code
 * try (Permitd permits = Permitd.create(); Lease lease = permits.semaphore("db").acquire()) {
 *   export(lease.fence());
 * }
 * }</pre>
 */
public final class Permitd implements AutoCloseable {
    private final Channel channel;
    private final Rest rest;
    private final Warnings warnings = new Warnings();

    private Permitd(Servers servers) {
        channel = new Channel(servers, new SystemClock(System::currentTimeMillis), warnings);
        rest = new Rest(servers);
    }

    /**
     * Returns a client configured by PERMITD_URL (default http://127.0.0.1:7707), PERMITD_TOKEN_FILE or PERMITD_TOKEN,
     * PERMITD_HEADERS and PERMITD_CA.
     *
     * @throws IllegalArgumentException if one of these variables, or a file that it names, is invalid
     */
    public static Permitd create() {
        return builder().build();
    }

    /**
     * Returns a client without a token. See {@link Builder#url}.
     *
     * @throws IllegalArgumentException if the URL is invalid
     */
    public static Permitd create(String url) {
        return builder().url(url).build();
    }

    /** Returns a builder, to set a token or certificates. */
    public static Builder builder() {
        return new Builder();
    }

    /** Returns a handle for the semaphore of this name. It sends no request. */
    public RemoteSemaphore semaphore(String name) {
        return new RemoteSemaphore(Objects.requireNonNull(name, "name"), channel, rest, warnings);
    }

    /**
     * Waits for a lease of exactly one of up to 16 semaphores: the first that can serve the request.
     * {@link Lease#semaphore} says which. At each name, the request means what it would for that name alone.
     *
     * @throws IllegalArgumentException if the list is empty, or the request has also or allFree, or cannot be sent
     * @throws PermitdException in an outage or if refused, with the kind no_permit when the wait is over
     * @throws InterruptedException if the thread is interrupted
     */
    public Lease acquireAny(List<String> semaphores, Request request) throws InterruptedException {
        Request forAny = request.forAnyOf(semaphores);
        return semaphore(semaphores.getFirst()).acquire(forAny);
    }

    /**
     * {@link #acquireAny} without blocking.
     *
     * @throws IllegalArgumentException if the list is empty, or the request has also or allFree, or cannot be sent
     */
    public CompletableFuture<Lease> acquireAnyAsync(List<String> semaphores, Request request) {
        Request forAny = request.forAnyOf(semaphores);
        return semaphore(semaphores.getFirst()).acquireAsync(forAny);
    }

    /**
     * Ends all waits and releases all leases, which report a loss. Waits up to 5 s for the server. Stop the work first.
     */
    @Override
    public void close() {
        rest.close();
        Futures.join(channel.close());
    }

    /** Settings of a client. Null and empty values count as not set. */
    public static final class Builder {
        private String url;
        private String token;
        private Map<String, String> headers = Map.of();
        private Path ca;
        private SSLContext sslContext;

        private Builder() {}

        /** Sets the servers: a comma-separated list of host:port or URLs. With it, no environment variable is read. */
        public Builder url(String url) {
            this.url = url;
            return this;
        }

        /** Sets the bearer token. White space around it is ignored. */
        public Builder token(String token) {
            this.token = token;
            return this;
        }

        /**
         * Sets headers for a sign-in proxy in front of permitd. They are kept as secret as the token. No name may begin
         * with Proxy-.
         */
        public Builder headers(Map<String, String> headers) {
            this.headers = headers == null ? Map.of() : new LinkedHashMap<>(headers);
            return this;
        }

        /** Trusts the certificates in this PEM file instead of the JVM's trust store. The file may be replaced. */
        public Builder ca(Path pemFile) {
            this.ca = pemFile;
            return this;
        }

        /** Sets the whole TLS configuration. It takes precedence over {@link #ca}. */
        public Builder sslContext(SSLContext context) {
            this.sslContext = context;
            return this;
        }

        /**
         * Returns the client, which connects on first use.
         *
         * @throws IllegalArgumentException if a URL, the token, a header or a file is invalid
         */
        public Permitd build() {
            if (url != null && !url.isBlank()) {
                return new Permitd(new Servers(url, Token.of(token), headers.entrySet(), sslContext, ca));
            }
            Token secret = token != null && !token.isEmpty()
                    ? Token.of(token)
                    : env("PERMITD_TOKEN_FILE")
                            .map(Path::of)
                            .map(Token::in)
                            .orElseGet(() -> Token.of(System.getenv("PERMITD_TOKEN")));
            var extraHeaders =
                    headers.isEmpty() ? Headers.split(env("PERMITD_HEADERS").orElse("")) : headers.entrySet();
            Path pemFile = ca != null ? ca : env("PERMITD_CA").map(Path::of).orElse(null);
            String urls = env("PERMITD_URL").orElse("http://127.0.0.1:7707");
            return new Permitd(new Servers(urls, secret, extraHeaders, sslContext, pemFile));
        }

        private static Optional<String> env(String name) {
            return Optional.ofNullable(System.getenv(name)).filter(value -> !value.isBlank());
        }
    }
}
