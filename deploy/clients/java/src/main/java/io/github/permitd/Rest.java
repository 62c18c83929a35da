package io.github.permitd;

import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** Reads and changes semaphores over REST. */
final class Rest {
    private static final Duration TIMEOUT = Duration.ofSeconds(10);

    private final Servers servers;
    private volatile int preferred; // the server that answered last
    private volatile boolean closed;

    Rest(Servers servers) {
        this.servers = servers;
    }

    void close() {
        closed = true;
    }

    CompletableFuture<Message> get(String name) {
        return send("GET", name, null, preferred, servers.list.size());
    }

    CompletableFuture<Message> create(String name, int limit) {
        return send("PUT", name, limit, preferred, servers.list.size());
    }

    /** Sends the change once, since a repeated "+5" would add ten. The read before it finds a server that works. */
    CompletableFuture<Message> resize(String name, Object limit) {
        return get(name).thenCompose(found -> send("PATCH", name, limit, preferred, 1));
    }

    private CompletableFuture<Message> send(String method, String name, Object limit, int index, int attempts) {
        if (closed) {
            return CompletableFuture.failedFuture(PermitdException.closed());
        }
        Servers.Server server = servers.list.get(index);
        URI uri = URI.create(server.url() + "/v1/semaphores/-?name=" + URLEncoder.encode(name, StandardCharsets.UTF_8));
        HttpRequest.Builder request = HttpRequest.newBuilder(uri).timeout(TIMEOUT);
        servers.headers(server, servers.token.current()).forEach(request::header);
        if (limit != null) {
            request.method(method, HttpRequest.BodyPublishers.ofString(Message.encode(Map.of("limit", limit))));
            request.header("Content-Type", "application/json");
        }
        if (method.equals("PUT")) {
            request.header("If-None-Match", "*");
        }
        return servers.http()
                .sendAsync(request.build(), info -> new LimitedBody(server.url()))
                .orTimeout(TIMEOUT.toMillis(), TimeUnit.MILLISECONDS) // the request's timeout does not cover the body
                .thenApplyAsync(response -> read(response, index), Futures.POOL)
                .exceptionallyComposeAsync(
                        thrown -> {
                            PermitdException error = PermitdException.from(server.url(), thrown);
                            if (attempts > 1 && (error.status() == 0 || error.status() >= 500)) {
                                return send(method, name, limit, (index + 1) % servers.list.size(), attempts - 1);
                            }
                            return CompletableFuture.failedFuture(error);
                        },
                        Futures.POOL);
    }

    private Message read(HttpResponse<String> response, int index) {
        Message answer = Message.parse(response.body().startsWith("{") ? response.body() : "{}");
        if (answer.has("kind")) {
            throw new PermitdException(answer);
        }
        if (!answer.has("rev")) {
            throw PermitdException.unexpected(servers.list.get(index).url() + ": the request", response, null);
        }
        preferred = index;
        servers.routed = true;
        return answer;
    }
}
