package io.github.permitd.spring;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.permitd.Permitd;
import io.github.permitd.PermitdException;
import io.github.permitd.TestServer;
import jakarta.annotation.PostConstruct;
import java.io.IOException;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.boot.test.util.TestPropertyValues;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.io.ClassPathResource;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.messaging.handler.annotation.MessageMapping;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.reactive.config.WebFluxConfigurationSupport;
import org.springframework.web.servlet.mvc.method.annotation.SseEmitter;
import reactor.core.publisher.Flux;

/** Tests how an application starts and stops. */
class StartTest {
    /** Marks a bean that must fail the start with this text. */
    @Retention(RetentionPolicy.RUNTIME)
    @interface Fails {
        String value();
    }

    @Fails("needs a rate or a concurrency")
    static class Empty {
        @Limit(name = "a")
        void run() {}
    }

    @Fails("printable name")
    static class Nameless {
        @Limit(name = "", rate = "1/s")
        void run() {}
    }

    @Fails("at least 1")
    static class ZeroFromAProperty {
        @Limit(name = "a", rate = "1/s", concurrencyString = "${missing:0}")
        void run() {}
    }

    @Fails("'missing'")
    static class MissingProperty {
        @Limit(name = "a", rate = "${missing}")
        void run() {}
    }

    @Fails("'soon'")
    static class BadDuration {
        @Limit(name = "a", rate = "1/s", maxWait = "soon")
        void run() {}
    }

    @Fails("#user +")
    static class BadExpression {
        @Limit(name = "a", rate = "1/s", per = "#user +")
        void run(String user) {}
    }

    @Fails("#usr is no parameter")
    static class MisspeltParameter {
        @Limit(name = "a", rate = "1/s", cost = "1 + #usr.length()")
        void run(String user) {}
    }

    @Fails("@plan is no bean")
    static class MisspeltBean {
        @Limit(name = "a", rate = "@plan.rateOf(#user)")
        void run(String user) {}
    }

    @Fails("user needs a #")
    static class BareParameter {
        @Limit(name = "a", rate = "1/s", per = "user.toLowerCase()")
        void run(String user) {}
    }

    @Fails("user needs a #")
    static class BareArgumentOfACall {
        @Limit(name = "a", rate = "@environment.getProperty(user)")
        void run(String user) {}
    }

    @Fails("plans needs a # for a parameter, or an @")
    static class BareBeanInARate {
        @Limit(name = "a", rate = "plans.free()")
        void run() {}
    }

    @Fails("#request is no parameter")
    static class RequestOutsideARoute {
        @Limit(name = "a", rate = "1/s", per = "#request.remoteAddr")
        void run() {}
    }

    @Fails("move that to per")
    static class ExpressionInAName {
        @Limit(name = "order-#{#id}", rate = "1/s")
        void run(String id) {}
    }

    @Fails("maxWait = \"1h\" to queue calls, or maxWait = \"0s\" to drop them")
    static class AsyncWithoutAWait {
        @Async
        @Limit(name = "a", concurrency = 2)
        void run() {}
    }

    @Fails("no caller would hear")
    static class ListenerWithoutAWait {
        @JmsListener(destination = "orders")
        @JmsListener(destination = "returns")
        @Limit(name = "a", concurrency = 2)
        void run() {}
    }

    @Fails("only a controller")
    @Limit(name = "a", rate = "1/s")
    static class LimitedService {
        void run() {}
    }

    @Fails("different names")
    @RestController
    @Limit(name = "a", concurrency = 1)
    static class OneNameForARouteAndItsController {
        @GetMapping
        @Limit(name = "a", concurrency = 1)
        void run() {}
    }

    @Fails("another limit named a")
    static class TwoRates {
        @Limit(name = "a", rate = "1/s")
        void run() {}

        @Limit(name = "a", rate = "2/s")
        void walk() {}
    }

    @Fails("different names")
    static class OneNameTwice {
        @Limit(name = "a", per = "#from", concurrency = 1)
        @Limit(name = "a", per = "#to", concurrency = 1)
        void run(String from, String to) {}
    }

    @Fails("no proxy")
    static class Private {
        @Limit(name = "a", rate = "1/s")
        private void run() {}
    }

    @Fails("no proxy")
    static class Static {
        @Limit(name = "a", rate = "1/s")
        static void run() {}
    }

    @Fails("no proxy")
    static class Final {
        @Limit(name = "a", rate = "1/s")
        final void run() {}
    }

    @Fails("final class")
    static final class FinalClass {
        @Limit(name = "a", rate = "1/s")
        void run() {}
    }

    @Fails("without the proxy")
    static class Initializer {
        @PostConstruct
        @Limit(name = "a", concurrency = 1)
        void run() {}
    }

    @Fails("end of a Publisher")
    static class Reactive {
        @GetMapping
        @Limit(name = "a", concurrency = 1)
        ResponseEntity<Flow.Publisher<String>> run() {
            return null;
        }
    }

    @Fails("end of a Future")
    static class PlainFuture {
        @Limit(name = "a", concurrency = 1)
        Future<String> run() {
            return null;
        }
    }

    @Fails("end of a SseEmitter")
    static class StreamOfAService {
        @Limit(name = "a", concurrency = 1)
        CompletableFuture<SseEmitter> run() {
            return null;
        }
    }

    /** Has what looks like the mistakes above, and is none. */
    static class Lookalikes {
        @Async
        @Scheduled(cron = "-")
        @Limit(name = "a", rate = "1/s")
        void job() {}

        @Async
        @Limit(name = "a", rate = "1/s")
        CompletableFuture<String> answerACaller() {
            return null;
        }

        @MessageMapping("/chat")
        @Limit(name = "a", rate = "1/s")
        void answerAUser() {}

        @JmsListener(destination = "orders")
        @Limit(name = "a", rate = "1/s", maxWait = "0s")
        void listen() {}

        @Limit(name = "a", rate = "1/s", per = "#headers[tenant]", cost = "#pages.?[length() > 0].![bytes].size()")
        void print(Map<String, String> headers, List<String> pages) {}
    }

    @RestController
    static class Chat {
        @GetMapping
        @Limit(name = "chat", concurrency = 1)
        Flux<String> run() {
            return null;
        }
    }

    static class Worker {
        @Limit(name = "work", concurrency = 1, unavailableAfter = "${patience:1m}")
        String run() {
            return "done";
        }
    }

    /** Calls the worker while the application shuts down. */
    static class Closer implements DisposableBean {
        private final Worker worker;
        private String result;

        Closer(Worker worker) {
            this.worker = worker;
        }

        @Override
        public void destroy() {
            result = worker.run();
        }
    }

    static Stream<Class<?>> mistakes() {
        return Stream.of(StartTest.class.getDeclaredClasses()).filter(type -> type.isAnnotationPresent(Fails.class));
    }

    private static AnnotationConfigApplicationContext application(String... properties) {
        var context = new AnnotationConfigApplicationContext();
        TestPropertyValues.of(properties).applyTo(context);
        return context;
    }

    private static void start(AnnotationConfigApplicationContext context) {
        context.register(PermitdAutoConfiguration.class);
        context.refresh();
    }

    @ParameterizedTest
    @MethodSource("mistakes")
    void aMistakeFailsTheStartEvenInALazyBean(Class<?> bean) {
        for (boolean isLazy : new boolean[] {false, true}) {
            try (var context = application()) {
                context.registerBean(bean, definition -> definition.setLazyInit(isLazy));

                String got = assertThrows(RuntimeException.class, () -> start(context))
                        .getMessage();

                String want = bean.getAnnotation(Fails.class).value();
                assertTrue(got.contains(want), "got \"" + got + "\", want \"" + want + "\" in it");
            }
        }
    }

    @Test
    void whatOnlyLooksLikeAMistakeStarts() {
        try (var context = application()) {
            context.register(Lookalikes.class, Chat.class);

            assertDoesNotThrow(() -> start(context));
        }
    }

    @Test
    void aReactiveRouteOfWebFluxFailsTheStart() {
        try (var context = application()) {
            context.register(WebFluxConfigurationSupport.class, Chat.class);

            String got =
                    assertThrows(RuntimeException.class, () -> start(context)).getMessage();

            assertTrue(got.contains("the end of a Flux cannot be seen"), got);
        }
    }

    @Test
    void anApplicationStartsWhilePermitdIsDown() throws IOException {
        try (var silent = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
                var context = application("permitd.url=127.0.0.1:" + silent.getLocalPort(), "patience=100ms")) {
            context.register(Worker.class);
            start(context);

            var refusal = assertThrows(RefusedException.class, context.getBean(Worker.class)::run);

            assertEquals(HttpStatus.SERVICE_UNAVAILABLE, refusal.getStatusCode());
        }
    }

    @Test
    void theApplicationsOwnClientWins() {
        try (var server = TestServer.start();
                var context = application("permitd.url=not a URL")) {
            context.registerBean(Permitd.class, server::client);
            context.register(Worker.class);
            start(context);

            assertSame(server.client(), context.getBean(Permitd.class));
            assertEquals("done", context.getBean(Worker.class).run());
        }
    }

    // The client is made last here, so that Spring by itself would close it first.
    @Test
    void theClientIsClosedAfterItsUsers() {
        try (var server = TestServer.start()) {
            var context = application("permitd.url=" + server.url());
            context.register(Worker.class, Closer.class);
            start(context);
            Closer closer = context.getBean(Closer.class);
            Permitd client = context.getBean(Permitd.class);

            context.close();

            assertEquals("done", closer.result);
            var error = assertThrows(PermitdException.class, client.semaphore("a")::tryAcquire);
            assertEquals("closed", error.kind());
        }
    }

    @Test
    void editorsKnowEachProperty() throws IOException {
        String metadata = new ClassPathResource("META-INF/spring-configuration-metadata.json")
                .getContentAsString(StandardCharsets.UTF_8);
        for (String name : new String[] {"url", "token", "headers", "ca"}) {
            assertTrue(metadata.contains("\"permitd." + name + '"'), "the metadata lacks " + name + ": " + metadata);
        }
    }
}
