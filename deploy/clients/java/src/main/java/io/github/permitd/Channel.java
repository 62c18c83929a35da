package io.github.permitd;

import com.google.gson.JsonElement;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;

/**
 * The lease channel, as "Writing a client" in web/docs/channel.md describes it. One thread, the event loop, owns the state of this class,
 * Connection, Waiter and Grant. Other threads enter through acquire, close and execute. The program's code never runs on the loop.
 */
final class Channel {
  static final long RELEASE_TIMEOUT_MS = 5000;
  static final long RETRY_MS = 1000;
  private static final long TICK_MS = 50;
  private static final long PAUSE_MS = 1000; // a longer gap between ticks means that the JVM was paused
  private static final long CATCH_UP_MS = 250; // then messages are read for this long before anything times out
  private static final long PING_MS = 5000;
  private static final long SILENCE_MS = 7000;
  private static final long IDLE_MS = 60_000;
  private static final Set<String> ANSWERS = Set.of("waiting", "granted", "refused", "error", "released", "cancelled", "pong");
  private static final Set<String> FAILOVER_KINDS = Set.of("no_leader", "quorum_unavailable", "draining");

  private record Call(double sent, Consumer<Message> handler) {}

  final Clock clock = new Clock();
  final Set<Waiter> waiters = new LinkedHashSet<>();
  final Map<String, Grant> grants = new HashMap<>(); // by id
  final Connection connection;
  final int serverCount;
  boolean hasBudgets;

  private final ScheduledThreadPoolExecutor loop = new ScheduledThreadPoolExecutor(1, Futures::daemon);
  private final Map<String, Call> calls = new HashMap<>(); // by ref
  private final CompletableFuture<Void> closed = new CompletableFuture<>();
  private ScheduledFuture<?> ticker; // null while idle
  private long lastRef;
  private boolean pinging;
  private boolean catchingUp;
  private double pingedAt;
  private double heardAt;
  private double tickedAt;
  private double resumedAt;
  private double busyAt;
  private double closeBy = Clock.NEVER;

  Channel(Servers servers) {
    connection = new Connection(this, servers);
    serverCount = servers.list.size();
    loop.setKeepAliveTime(1, TimeUnit.SECONDS);
    loop.allowCoreThreadTimeOut(true); // so it needs no shutdown, and a late call is never rejected
  }

  void execute(Runnable task) {
    loop.execute(task);
  }

  /** The future completes on the event loop. Cancelling it ends the request. */
  CompletableFuture<Lease> acquire(String semaphore, Request request) {
    Waiter waiter = new Waiter(this, semaphore, request);
    execute(() -> {
      if (closeBy != Clock.NEVER) {
        waiter.fail(PermitdException.closed());
        return;
      }
      waiters.add(waiter);
      busyAt = Clock.now();
      startTicking();
      waiter.send();
    });
    waiter.result.whenComplete((lease, error) -> {
      if (waiter.result.isCancelled()) {
        execute(waiter::withdraw);
      }
    });
    return waiter.result;
  }

  CompletableFuture<Void> close() {
    execute(() -> {
      closeBy = Math.min(closeBy, Clock.now() + RELEASE_TIMEOUT_MS);
      List.copyOf(waiters).forEach(waiter -> waiter.fail(PermitdException.closed()));
      for (Grant grant : grants.values()) {
        if (!grant.isOver()) {
          grant.lost.complete(new LeaseLostException("released", "the client was closed"));
        }
        grant.release();
      }
      startTicking();
    });
    return closed;
  }

  /** Sends a request on the open connection and returns its ref. The handler is dropped if the connection fails. */
  String call(String type, Map<String, Object> fields, Consumer<Message> handler) {
    String ref = Long.toString(++lastRef);
    Map<String, Object> message = new HashMap<>(fields);
    message.put("type", type);
    message.put("ref", ref);
    calls.put(ref, new Call(Clock.now(), handler));
    connection.send(Message.encode(message));
    return ref;
  }

  void cancel(String ref) {
    calls.remove(ref);
    call("cancel", Map.of("of", ref), cancelled -> {});
  }

  void opened(Message welcome) {
    hasBudgets = welcome.list("features", JsonElement::getAsString).contains("budgets");
    ping();
    grants.values().forEach(Grant::reconnected);
    waiters.forEach(Waiter::send);
  }

  void failed(PermitdException error, boolean permanent) {
    calls.clear();
    for (Waiter waiter : List.copyOf(waiters)) {
      waiter.attemptFailed(error);
      if (permanent) {
        waiter.fail(error);
      } else {
        waiter.tick(Clock.now());
      }
    }
  }

  void receive(Message message) {
    heardAt = Clock.now();
    Call call = calls.get(message.text("ref"));
    if (call != null && ANSWERS.contains(message.text("type"))) {
      answer(call, message);
    } else if (!message.has("ref") && grants.containsKey(message.text("id"))) {
      grants.get(message.text("id")).receive(message);
    }
  }

  private void answer(Call call, Message message) {
    if (serverCount > 1 && FAILOVER_KINDS.contains(message.text("kind"))) {
      connection.fail(new PermitdException(message));
      return;
    }
    if (!message.is("waiting")) {
      calls.remove(message.text("ref"));
    }
    if (message.is("granted") || message.is("pong") && message.has("clock_ms")) {
      clock.learn(message.number("clock_ms"), call.sent());
    }
    if (message.is("pong")) {
      grants.values().forEach(grant -> grant.connectedAt(call.sent()));
    }
    call.handler().accept(message);
  }

  double shortestValidity() {
    return grants.values().stream().mapToDouble(grant -> grant.until).min().orElse(Clock.NEVER) - Clock.now();
  }

  private void ping() {
    pinging = true;
    pingedAt = Clock.now();
    call("ping", Map.of(), pong -> pinging = false);
  }

  private void startTicking() {
    if (ticker == null) {
      tickedAt = Clock.now();
      ticker = loop.scheduleWithFixedDelay(this::tick, 0, TICK_MS, TimeUnit.MILLISECONDS);
    }
  }

  private void tick() {
    double now = Clock.now();
    if (connection.isOpen() && !pinging && now - pingedAt >= PING_MS) {
      ping();
    }
    if (now - tickedAt > PAUSE_MS && !catchingUp) {
      resumedAt = now;
      catchingUp = true;
    }
    tickedAt = now;
    if (catchingUp && now - resumedAt < CATCH_UP_MS) {
      return;
    }
    catchingUp = false;
    List.copyOf(grants.values()).forEach(grant -> grant.tick(now));
    List.copyOf(waiters).forEach(waiter -> waiter.tick(now));
    if (connection.isOpen() && isSilent(now)) {
      connection.fail(new TimeoutException("the server stopped answering"));
    }
    boolean busy = !waiters.isEmpty() || !grants.isEmpty();
    if (busy) {
      busyAt = now;
    }
    if (now >= closeBy || closeBy != Clock.NEVER && !busy && calls.isEmpty()) {
      List.copyOf(grants.values()).forEach(grant -> grant.finish(false));
      stop();
      closed.complete(null);
    } else if (busy) {
      connection.tick(now);
    } else if (!connection.isOpen() || now - busyAt > IDLE_MS) {
      stop();
    }
  }

  private boolean isSilent(double now) {
    return pinging && now - Math.max(pingedAt, heardAt) > SILENCE_MS
        || serverCount > 1 && grants.values().stream().anyMatch(grant -> grant.isRenewalOverdue(now));
  }

  private void stop() {
    connection.drop();
    calls.clear();
    ticker.cancel(false);
    ticker = null;
  }
}
