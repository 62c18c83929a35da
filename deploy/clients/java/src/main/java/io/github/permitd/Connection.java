package io.github.permitd;

import java.io.IOException;
import java.net.URI;
import java.net.http.WebSocket;
import java.net.http.WebSocketHandshakeException;
import java.security.InvalidAlgorithmParameterException;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.Locale;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeoutException;
import javax.net.ssl.SSLException;

/** The WebSocket to one server at a time, with failover and backoff. It belongs to the event loop. */
final class Connection {
  private static final double MIN_CONNECT_MS = 1000;
  private static final double MAX_CONNECT_MS = 5000;
  private static final double COLD_CONNECT_MS = 12_000; // loading the HTTP and TLS classes takes seconds in a throttled container
  private static final double MIN_BACKOFF_MS = 50;
  private static final double MAX_BACKOFF_MS = 2000;
  private static final int MAX_MESSAGE_CHARS = 16 << 20;
  private static final int UNAUTHENTICATED = 4401;

  private static volatile boolean warm; // whether this JVM has had a connection

  private final Channel channel;
  private final Servers servers;
  private Socket socket; // null between attempts
  private int index;
  private int failures; // in a row
  private int permanentFailures; // in a row
  private double retryAt;
  private PermitdException lastError;

  Connection(Channel channel, Servers servers) {
    this.channel = channel;
    this.servers = servers;
  }

  boolean isOpen() {
    return socket != null && socket.openedAt != Clock.NEVER;
  }

  String describeFailure() {
    return isOpen() || lastError == null ? "" : "; " + lastError.getMessage();
  }

  /** The JDK allows one send at a time. A failed send is left to the reader, which may have a close code, or to the next ping. */
  void send(String text) {
    socket.sent = socket.sent.thenComposeAsync(webSocket -> webSocket.sendText(text, true), channel::execute);
  }

  void tick(double now) {
    if (socket == null && now >= retryAt) {
      connect();
    } else if (socket != null && !isOpen() && now >= socket.deadline) {
      fail(new TimeoutException("no answer while connecting"));
    }
  }

  private void connect() {
    double timeout = warm ? MAX_CONNECT_MS : COLD_CONNECT_MS;
    if (servers.list.size() > 1) {
      timeout = Math.max(MIN_CONNECT_MS, Math.min(timeout, channel.shortestValidity() / 2));
    }
    Servers.Server server = servers.list.get(index);
    Socket attempt = new Socket(Clock.now() + timeout);
    socket = attempt;
    WebSocket.Builder builder = servers.http.newWebSocketBuilder()
        .subprotocols("permitd.v1", "permitd.revoke").connectTimeout(Duration.ofMillis((long) timeout));
    server.headers().forEach(builder::header);
    CompletableFuture.completedFuture(URI.create(server.url().replaceFirst("^http", "ws") + "/v1/ws"))
        .thenComposeAsync(uri -> builder.buildAsync(uri, attempt), Futures.POOL)
        .exceptionally(error -> {
          attempt.onError(null, error);
          return null;
        });
  }

  void drop() {
    if (socket != null) {
      socket.upgraded.thenAcceptAsync(WebSocket::abort, Futures.POOL);
      socket = null;
    }
  }

  void fail(Throwable cause) {
    int count = servers.list.size();
    lastError = PermitdException.from(servers.list.get(index).url(), cause);
    // A welcome alone does not end the backoff: servers without a leader send one, too.
    failures = Clock.now() - socket.openedAt > MAX_BACKOFF_MS ? 1 : failures + 1;
    permanentFailures = isPermanent(cause) ? permanentFailures + 1 : 0;
    boolean permanent = permanentFailures >= count || lastError.kind().equals("unauthenticated");
    if (failures <= count && (!permanent || !channel.grants.isEmpty())) {
      Futures.warn("connection failed, retrying: " + lastError.detail());
    }
    double backoff = Math.min(MAX_BACKOFF_MS, MIN_BACKOFF_MS * Math.pow(2, failures / count));
    backoff = Math.max(backoff * ThreadLocalRandom.current().nextDouble(0.5, 1), socket.reconnectAfter);
    retryAt = Clock.now() + (failures % count == 0 ? Math.min(backoff, channel.shortestValidity() / 8) : 0);
    index = (index + 1) % count;
    drop();
    channel.failed(lastError, permanent);
  }

  private static boolean isPermanent(Throwable error) {
    if (error instanceof WebSocketHandshakeException refused) {
      int status = refused.getResponse().statusCode();
      return status < 500 && status != 408 && status != 429;
    }
    // The JDK has no exception type for a peer that does not speak TLS. A handshake that is merely cut off is worth a retry.
    boolean noTls = error instanceof SSLException && String.valueOf(error.getMessage()).toLowerCase(Locale.ROOT).contains("unrecognized ");
    boolean untrusted = error instanceof CertificateException
        || error instanceof InvalidAlgorithmParameterException; // an empty trust store
    return noTls || untrusted || error.getCause() != null && isPermanent(error.getCause());
  }

  private void receive(Message message) {
    if (message.is("welcome")) {
      warm = true;
      socket.openedAt = Clock.now();
      channel.opened(message);
    } else if (message.is("draining")) {
      socket.reconnectAfter = message.number("reconnect_after_ms");
    } else {
      channel.receive(message);
    }
  }

  /** One attempt. The JDK calls it on other threads; it passes events to the loop for as long as it is the current attempt. */
  private final class Socket implements WebSocket.Listener {
    final double deadline;
    final CompletableFuture<WebSocket> upgraded = new CompletableFuture<>();
    CompletableFuture<WebSocket> sent = upgraded;
    double openedAt = Clock.NEVER;
    long reconnectAfter;
    private final StringBuilder partial = new StringBuilder();

    Socket(double deadline) {
      this.deadline = deadline;
    }

    @Override
    public void onOpen(WebSocket webSocket) {
      upgraded.complete(webSocket);
      webSocket.request(Long.MAX_VALUE);
    }

    @Override
    public CompletionStage<?> onText(WebSocket webSocket, CharSequence part, boolean last) {
      if (partial.append(part).length() > MAX_MESSAGE_CHARS) {
        onError(webSocket, new IOException("a message from the server is too large"));
      } else if (last) {
        String text = partial.toString();
        partial.setLength(0);
        post(() -> receive(Message.parse(text)));
      }
      return null;
    }

    @Override
    public CompletionStage<?> onClose(WebSocket webSocket, int code, String reason) {
      onError(webSocket, code == UNAUTHENTICATED
          ? new PermitdException("unauthenticated", "the token is missing, unknown or revoked")
          : new IOException(("the connection ended with code " + code + " " + reason).strip()));
      return null;
    }

    @Override
    public void onError(WebSocket webSocket, Throwable error) {
      post(() -> fail(error));
    }

    private void post(Runnable event) {
      channel.execute(() -> {
        try {
          if (socket == this) {
            event.run();
          }
        } catch (RuntimeException e) {
          onError(null, new IOException("invalid response from the server", e));
        }
      });
    }
  }
}
