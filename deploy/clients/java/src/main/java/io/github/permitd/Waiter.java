package io.github.permitd;

import com.google.gson.JsonObject;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/** An acquire that has no result yet. After its construction it belongs to the event loop. */
final class Waiter {
  private static final long ANSWER_TIMEOUT_MS = 15_000; // after the wait, for each server

  final CompletableFuture<Lease> result = new CompletableFuture<>();

  private final Channel channel;
  private final String semaphore;
  private final Request request;
  private final Map<String, Object> fields;
  private CompletableFuture<Void> notified = CompletableFuture.completedFuture(null);
  private double deadline;
  private double retryAt = Clock.NEVER;
  private String ref; // while the server has the request
  private Grant grant; // until it is delivered
  private int failures;
  private PermitdException lastError;

  Waiter(Channel channel, String semaphore, Request request) {
    this.channel = channel;
    this.semaphore = semaphore;
    this.request = request;
    fields = request.message(semaphore);
    deadline = Clock.now() + request.maxWait.toMillis();
  }

  void send() {
    retryAt = Clock.NEVER;
    if (!channel.connection.isOpen() || result.isDone()) {
      return;
    }
    Map<String, Object> message = new HashMap<>(fields);
    long wait = Math.min((long) Math.ceil(deadline - Clock.now()), request.maxWait.toMillis());
    message.put("wait", Math.max(wait, request.maxWait.isZero() ? 0 : 1) + "ms");
    if (!channel.hasBudgets) {
      message.remove("cost");
    }
    ref = channel.call("acquire", message, this::answered);
  }

  private void answered(Message answer) {
    if (answer.has("place")) {
      fields.put("place", answer.text("place"));
    }
    if (answer.is("waiting")) {
      failures = 0;
      if (answer.has("revoking_ms")) {
        deadline = Math.max(deadline, Clock.now() + answer.number("revoking_ms"));
      }
      notifyListener(new Waiting(answer, null));
      return;
    }
    ref = null;
    if (answer.is("granted")) {
      granted(answer);
    } else if (answer.text("field").equals("place") && fields.remove("place") != null) {
      send();
    } else if (answer.number("status") == 503 || answer.text("kind").equals("too_many_requests")) {
      if (failures == 0) {
        Futures.warn("acquiring " + semaphore + ": " + answer.text("detail"));
      }
      retryAt = Clock.now() + Channel.RETRY_MS;
      attemptFailed(new PermitdException(answer));
    } else {
      fail(new PermitdException(answer));
    }
  }

  private void granted(Message answer) {
    grant = new Grant(channel, answer);
    Lease lease = new Lease(grant, answer, semaphore);
    Grant sameKey = channel.grants.put(grant.id, grant);
    if (sameKey != null) {
      sameKey.lose("moved", "another request has the same key");
    }
    if (grant.until - Clock.now() > Math.min(answer.number("validity_ms"), Grant.GRACE_MS) / 2.0) {
      deliver(lease);
    } else {
      channel.call("ping", Map.of(), pong -> deliver(lease)); // the grant was read late, or the clocks need comparing
    }
  }

  private void deliver(Lease lease) {
    if (grant == null) {
      return;
    }
    if (Clock.now() >= grant.until) {
      grant.expire();
    }
    if (grant.lost.isDone()) {
      result.completeExceptionally(grant.lost.join());
    } else if (result.complete(lease)) {
      grant.watched = true;
      grant = null;
    }
    withdraw();
  }

  void attemptFailed(PermitdException error) {
    if (grant != null) {
      grant.finish(false); // asking again with the key returns it
      grant = null;
    }
    ref = null;
    failures++;
    lastError = error;
    notifyListener(new Waiting(new Message(new JsonObject()), error));
  }

  void tick(double now) {
    if (now >= deadline && ref == null && grant == null && failures >= channel.serverCount) {
      fail(lastError);
    } else if (now >= deadline + ANSWER_TIMEOUT_MS * channel.serverCount) {
      fail(new PermitdException("timeout", "the server did not answer the request for " + semaphore));
    } else if (now >= retryAt) {
      send();
    }
  }

  void fail(PermitdException error) {
    withdraw();
    result.completeExceptionally(error);
  }

  /** Gives up whatever the server still has of this request. */
  void withdraw() {
    channel.waiters.remove(this);
    if (ref != null) {
      channel.cancel(ref);
      ref = null;
    }
    if (grant != null) {
      grant.watched = true;
      grant.release();
      grant = null;
    }
  }

  private void notifyListener(Waiting waiting) {
    if (request.listener != null) {
      notified = notified.thenRunAsync(() -> request.listener.accept(waiting), Futures.POOL).exceptionally(error -> {
        Futures.warn("onWaiting threw " + Futures.unwrap(error));
        return null;
      });
    }
  }
}
