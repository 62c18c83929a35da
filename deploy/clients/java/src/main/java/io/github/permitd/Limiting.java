package io.github.permitd;

import java.time.Duration;
import java.util.Map;

/**
 * What the Spring Boot starter needs of the protocol. It is no part of the library's API, and may change in any
 * release.
 *
 * <p>The fields limiter and used_follows are no options for programs. This class is public all the same, because two
 * jars on the module path cannot share a package.
 *
 * @hidden
 */
public final class Limiting {
    private static final String REQUESTS = "requests";

    /**
     * How long a limiter's call tries to reach a server.
     *
     * <p>A request's timeout would not do. It counts the time in a queue, and fires after a pause of the JVM with the
     * answer unread, so failOpen would lift the limit. The ticks know of such pauses, and cost a call no timer.
     *
     * @param millis how long the servers may be silent or unavailable; time in a queue does not count
     * @param retries whether the call goes on for that long although all servers have refused it and its wait is over
     */
    record Patience(double millis, boolean retries) {
        /** Is for all calls that are not a limiter's. */
        static final Patience NONE = new Patience(Clock.NEVER, false);
    }

    private Limiting() {}

    /**
     * Marks the request of a limiter. Its name ends in the id of a user, and its answer has only the budgets that are
     * enforced. The call is unavailable once the servers have been silent for unavailableAfter. Without retries, it
     * fails as soon as all servers have refused it and its wait is over.
     */
    public static Request mark(Request request, Duration unavailableAfter, boolean retries) {
        return request.with("patience", new Patience(unavailableAfter.toMillis(), retries));
    }

    /** Sets the cost of a marked request. A cost above 2^53 counts as that, so that the server refuses it. */
    public static Request estimate(Request request, long cost) {
        return request.cost(REQUESTS, Math.min(cost, Request.MAX_AMOUNT));
    }

    /** Corrects the estimate of a lease. After {@link #release}, this sends a second release. */
    public static void settle(Lease lease, long used) {
        long amount = Request.checkAmount(Math.min(used, Request.MAX_AMOUNT));
        boolean tokensFollow = lease.granted().text("tokens_follow").equals("true");
        lease.grant().report(tokensFollow ? Map.of(REQUESTS, amount, "tokens", amount) : Map.of(REQUESTS, amount));
    }

    /** Has the release of a lease give back all that the lease has paid. */
    public static void refund(Lease lease) {
        lease.granted().numbers("paid").keySet().forEach(cost -> lease.settle(cost, 0));
    }

    /** Releases a lease without waiting. With usedFollows, the server takes a {@link #settle} for another minute. */
    public static void release(Lease lease, boolean usedFollows) {
        lease.grant().settlement().setUsedFollows(usedFollows);
        lease.grant().releaseBeforeExit();
    }

    /** Leaves the budgets that are on trial out of an answer, since callers that saw them would slow down. */
    static void hideTrial(Message answer) {
        if (answer.has("trial")) {
            answer.json()
                    .add("budgets", answer.object("trial").object("enforced").json());
        }
    }
}
