package io.github.permitd.spring;

import static io.github.permitd.spring.SecuredApplication.BEGUN;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.Request;
import io.github.permitd.spring.SecuredApplication.Api;
import io.github.permitd.spring.SecuredApplication.Work;
import java.net.CookieManager;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.boot.test.web.server.LocalServerPort;
import org.springframework.core.task.AsyncTaskExecutor;
import org.springframework.http.HttpHeaders;
import org.springframework.scheduling.support.ScheduledMethodRunnable;
import reactor.core.publisher.Sinks;

/** Tests the starter beside Spring Security and an advice that handles Exception. */
@SpringBootTest(
        classes = SecuredApplication.class,
        webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT,
        properties = "server.address=127.0.0.1")
@AutoConfigureTestPermitd
@ExtendWith(OutputCaptureExtension.class)
@Timeout(120)
class SecuredApplicationTest {
    private static final String PROBLEM = "429 {\"status\":429,\"title\":\"Too Many Requests\"}";
    private static final String HTML = "text/html,application/xhtml+xml,*/*;q=0.8";

    private final HttpClient http = HttpClient.newHttpClient();
    private final Executor realGrace = LimitedMethod.afterGrace;

    /** Has what happens 30 s after a future was abandoned. */
    private final BlockingQueue<Runnable> afterGrace = new LinkedBlockingQueue<>();

    @Autowired
    private Work work;

    @Autowired
    private Permitd permits;

    @LocalServerPort
    private int port;

    @BeforeEach
    void takeOverTheGrace() {
        LimitedMethod.afterGrace = afterGrace::add;
    }

    @AfterEach
    void cleanUp() {
        LimitedMethod.afterGrace = realGrace;
        BEGUN.clear();
        http.shutdownNow();
    }

    private HttpRequest.Builder request(String path) {
        return HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + path));
    }

    private HttpRequest.Builder request(String path, String user, String password) {
        return request(path).header("Authorization", "Basic " + HttpHeaders.encodeBasicAuth(user, password, null));
    }

    private HttpResponse<String> send(HttpRequest.Builder request) {
        return http.sendAsync(request.build(), BodyHandlers.ofString()).join();
    }

    private List<Integer> statuses(int count, HttpRequest.Builder request) {
        return Stream.generate(() -> send(request).statusCode()).limit(count).toList();
    }

    /** Spends a rate of 1, and returns the next response. */
    private HttpResponse<String> second(HttpRequest.Builder request) {
        assertEquals(200, send(request).statusCode());
        return send(request);
    }

    private static String summary(HttpResponse<String> response) {
        return response.statusCode() + " " + response.body();
    }

    private static String header(HttpResponse<?> response, String name) {
        return String.join(", ", response.headers().allValues(name));
    }

    private static void assertRetryAfter(HttpResponse<?> response) {
        assertTrue(header(response, "Retry-After").matches("\\d+"), "got the headers " + response.headers());
    }

    @SuppressWarnings("unchecked")
    private static <T> T awaitBegun() throws InterruptedException {
        return (T) BEGUN.take();
    }

    private boolean isFree(String name) throws InterruptedException {
        var lease =
                permits.semaphore(name + "/all").tryAcquire(Request.permits(1).limit(1), Duration.ZERO);
        lease.ifPresent(Lease::close);
        return lease.isPresent();
    }

    @Test
    void aRefusalIsNeitherABugNorALoginAndIsNotLogged(CapturedOutput log) {
        var refusal = second(request("/public/sign-up"));

        assertEquals(PROBLEM, summary(refusal));
        assertEquals("application/problem+json", header(refusal, "Content-Type"));
        assertEquals("\"requests\";q=1;w=31536000", header(refusal, "RateLimit-Policy"));
        assertEquals("nosniff", header(refusal, "X-Content-Type-Options"));
        assertRetryAfter(refusal);
        assertFalse(log.getAll().contains("RefusedException"), log.getAll());
    }

    @Test
    void aBrowserGetsTheErrorPage() {
        var refusal = second(request("/public/sign-up", "anna", "right").header("Accept", HTML));

        assertEquals(429, refusal.statusCode());
        assertTrue(refusal.body().contains("Whitelabel Error Page"), refusal.body());
        assertRetryAfter(refusal);
    }

    @Test
    void aBrowserThatMayNotSeeTheErrorPageGetsAPlainOne() {
        var refusal = second(request("/public/sign-up").header("Accept", HTML));

        assertEquals("429 Too Many Requests", summary(refusal));
        assertRetryAfter(refusal);
    }

    // Security remembers each page that it has guarded, and would send the user to /error after the login.
    @Test
    void aRefusalDoesNotChangeWhereALoginLeads() throws Exception {
        var signUp = request("/public/sign-up").header("Accept", HTML);
        var logIn = request("/login")
                .header("Content-Type", "application/x-www-form-urlencoded")
                .POST(BodyPublishers.ofString("username=anna&password=right"));
        try (var browser =
                HttpClient.newBuilder().cookieHandler(new CookieManager()).build()) {
            for (var page : List.of(request("/orders").header("Accept", HTML), signUp, signUp)) {
                browser.send(page.build(), BodyHandlers.discarding());
            }

            var loggedIn = browser.send(logIn.build(), BodyHandlers.discarding());

            assertEquals("/orders", URI.create(header(loggedIn, "Location")).getPath());
        }
    }

    @Test
    void aLoginIsRefusedInItsFilter() {
        var guess = request("/orders", "anna", "wrong");
        assertEquals(List.of(401, 401), statuses(2, guess));

        var refusal = send(guess);

        assertEquals(PROBLEM, summary(refusal));
        assertRetryAfter(refusal);
        assertEquals("429 Too Many Requests", summary(send(guess.header("Accept", HTML))));
    }

    @Test
    void aRefillResetsALogin() {
        assertEquals(401, send(request("/orders", "anna", "wrong")).statusCode());

        assertEquals(200, send(request("/orders", "anna", "right")).statusCode());

        assertEquals(List.of(401, 401, 429), statuses(3, request("/orders", "anna", "wrong")));
    }

    @Test
    void aHandlerThatIsMeantForRefusalsKeepsThem() {
        var own = second(request("/public/own"));
        var advised = second(request("/public/advised"));

        assertEquals("429 own handler", summary(own));
        assertEquals("text/plain;charset=UTF-8", header(own, "Content-Type"));
        assertEquals("429 scoped advice", summary(advised));
    }

    @Test
    void aRefusalReplacesWhatAFilterHasBegunToWrite() {
        assertEquals(PROBLEM, summary(second(request("/public/download"))));
    }

    @Test
    void aWrappedRefusalIsTheApplicationsOwnError() {
        assertEquals("500 bug", summary(second(request("/public/wrapped"))));
    }

    @Test
    void queuedMailsAreAllSentAndLeaveTheDefaultExecutorFree(
            @Qualifier("applicationTaskExecutor") AsyncTaskExecutor shared) throws Exception {
        for (int i = 0; i < 10; i++) {
            work.mail(new CompletableFuture<>());
        }
        assertEquals("free", shared.submit(() -> "free").get());

        for (int i = 0; i < 5; i++) {
            List<CompletableFuture<Void>> pair = List.of(awaitBegun(), awaitBegun());
            assertEquals(List.of(), List.copyOf(BEGUN));
            pair.forEach(sent -> sent.complete(null));
        }
    }

    @Test
    void aLongPollThatHasTimedOutLosesItsPermitAfterTheGrace() throws Exception {
        send(request("/public/poll"));
        CompletableFuture<String> message = awaitBegun();
        Runnable endOfGrace = afterGrace.take();
        assertFalse(isFree("poll"));

        endOfGrace.run();

        assertTrue(isFree("poll"));
        assertFalse(message.isDone());
    }

    @Test
    void aCallersTimeoutFreesThePermitAfterTheGraceAndOnlyOnce() throws Exception {
        var reply = new CompletableFuture<String>();
        work.ask(reply).orTimeout(1, TimeUnit.MILLISECONDS);
        Runnable endOfGrace = afterGrace.take();
        assertFalse(isFree("ask"));

        endOfGrace.run();

        assertFalse(reply.isDone());
        work.ask(new CompletableFuture<>());
        reply.complete("late");
        assertFalse(isFree("ask"));
    }

    @Test
    void workThatOutlastsTheGraceCanStillSettle(CapturedOutput log) throws Exception {
        work.summarize().orTimeout(1, TimeUnit.MILLISECONDS);
        Admission admission = awaitBegun();
        afterGrace.take().run();

        admission.settle(100);

        assertFalse(log.getAll().contains("cannot settle"), log.getAll());
    }

    @Test
    void aFutureThatEndsInTimeNeedsNoTimer() {
        var reply = new CompletableFuture<String>();
        work.ask(reply);

        reply.complete("in time");

        assertEquals(List.of(), List.copyOf(afterGrace));
    }

    @Test
    void aFluxHoldsThePermitUntilItsStreamEnds() throws Exception {
        var chat = request("/chat", "anna", "right").header("Accept", "text/event-stream");
        var stream = http.send(chat.build(), BodyHandlers.ofLines());
        Sinks.Many<String> words = awaitBegun();
        assertEquals(PROBLEM, summary(send(chat)));

        words.tryEmitComplete();

        assertEquals(List.of("data: hello", ""), stream.body().toList());
        assertTrue(isFree("chat"));
    }

    @Test
    void eachPlanHasItsRate() {
        assertEquals(List.of(200, 200, 429), statuses(3, request("/orders", "anna", "right")));
        assertEquals(List.of(200, 200, 200, 429), statuses(4, request("/orders", "gold", "right")));
        assertEquals("500 bug", summary(send(request("/orders", "planless", "right"))));
    }

    // The route's #request is its argument, and the controller's is the HTTP request.
    @Test
    void aRoutePaysItsOwnLimitAndItsControllersOrNeither() {
        var forTea = request("/search?request=tea", "anna", "right");
        assertEquals("\"requests\";q=1;w=31536000", header(send(forTea), "RateLimit-Policy"));
        assertEquals(429, send(forTea).statusCode());
        assertEquals(List.of(200, 429), statuses(2, request("/orders", "anna", "right")));

        var refusal = send(request("/search?request=milk", "anna", "right"));

        assertEquals(PROBLEM, summary(refusal));
        assertEquals("\"requests\";q=2;w=31536000", header(refusal, "RateLimit-Policy"));
        assertEquals(200, send(request("/search?request=milk", "ben", "right")).statusCode());
    }

    @Test
    void aControllersLimitLeavesItsOtherMethodsAlone(@Autowired Api api) {
        assertEquals("free", api.noRoute());
    }

    @Test
    void aRefusalOtherThan429FailsAScheduledRun() throws Exception {
        var run = new ScheduledMethodRunnable(work, Work.class.getDeclaredMethod("export"));

        var refusal = assertThrows(RefusedException.class, run::run);

        assertEquals("422 UNPROCESSABLE_CONTENT from the limit export", refusal.getMessage());
    }
}
