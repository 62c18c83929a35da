package io.github.permitd.spring;

import io.github.permitd.Limiting;
import io.github.permitd.Request;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import org.springframework.format.datetime.standard.DurationFormatterUtils;
import org.springframework.util.Assert;

/** One {@link Limit} of one method, with its texts parsed. The expressions per and cost are null if it has none. */
record Rule(Limiter limiter, ArgumentExpression per, ArgumentExpression cost, Duration maxWait, Request request) {
    /** A caller can get its response and send the next request before the release has arrived. */
    private static final String CONCURRENCY_WAIT = "100ms";

    /** Throws for a mistake in the annotation. resolve replaces the ${properties} in a text. */
    static Rule parse(
            Limit limit, Method method, UnaryOperator<String> resolve, Function<Limiter.Options, Limiter> limiters) {
        String count = resolve.apply(limit.concurrencyString()).strip();
        Assert.isTrue(count.isEmpty() || limit.concurrency() == 0, "it has both concurrency and concurrencyString");
        var options = new Limiter.Options(
                resolve.apply(limit.name()),
                resolve.apply(limit.rate()).strip(),
                count.isEmpty() ? limit.concurrency() : Integer.parseInt(count),
                DurationFormatterUtils.detectAndParse(resolve.apply(limit.unavailableAfter())),
                limit.failOpen());
        Assert.isTrue(
                Names.isLimitName(options.name()),
                "it needs a printable name of 1 to " + Names.MAX_LIMIT_BYTES + " bytes");
        boolean hasConcurrency = !count.isEmpty() || limit.concurrency() != 0;
        Assert.isTrue(!hasConcurrency || options.concurrency() > 0, "its concurrency must be at least 1");
        Assert.isTrue(hasConcurrency || !options.rate().isEmpty(), "it needs a rate or a concurrency");
        Assert.isTrue(options.unavailableAfter().isPositive(), "its unavailableAfter must be positive");

        // A scheduled run that waited would begin as soon as that of another instance has ended.
        String usualWait = hasConcurrency && !LimitedMethod.isScheduled(method) ? CONCURRENCY_WAIT : "0s";
        Duration maxWait = DurationFormatterUtils.detectAndParse(
                limit.maxWait().isEmpty() ? usualWait : resolve.apply(limit.maxWait()));
        Assert.isTrue(!maxWait.isNegative(), "its maxWait must not be negative");
        Function<String, ArgumentExpression> parse =
                text -> text.isEmpty() ? null : new ArgumentExpression(resolve.apply(text), method);
        Limiter limiter = limiters.apply(options);
        return new Rule(
                limiter, parse.apply(limit.per()), parse.apply(limit.cost()), maxWait, limiter.request(maxWait));
    }

    /** Returns what a call asks for. Beside other limits it takes a lease, because a consume cannot be refunded. */
    Limiter.Ask askFor(Object[] arguments, boolean hasOthers) {
        Limiter.Options options = limiter.options();
        String semaphore = Names.semaphore(options.name(), per == null ? "all" : per.evaluate(arguments));
        if (cost == null) {
            return new Limiter.Ask(semaphore, request, maxWait, hasOthers || options.concurrency() > 0, false);
        }
        if (!(cost.evaluate(arguments) instanceof Number amount && amount.doubleValue() >= 0)) {
            throw new IllegalArgumentException("the cost of the limit " + options.name() + " must be a number from 0");
        }
        return new Limiter.Ask(
                semaphore, Limiting.estimate(request, (long) Math.ceil(amount.doubleValue())), maxWait, true, true);
    }
}
