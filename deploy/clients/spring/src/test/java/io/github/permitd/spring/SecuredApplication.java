package io.github.permitd.spring;

import io.github.permitd.Permitd;
import io.github.permitd.Request;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import java.security.Principal;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.task.ThreadPoolTaskExecutorBuilder;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.core.annotation.Order;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpStatusCode;
import org.springframework.http.MediaType;
import org.springframework.http.ResponseEntity;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.security.authentication.AuthenticationProvider;
import org.springframework.security.authentication.BadCredentialsException;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.config.Customizer;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.Authentication;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.web.ErrorResponseException;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.bind.annotation.RestControllerAdvice;
import org.springframework.web.context.request.WebRequest;
import org.springframework.web.context.request.async.WebAsyncUtils;
import org.springframework.web.servlet.mvc.method.annotation.ResponseEntityExceptionHandler;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Sinks;

/**
 * Has what ordinary services have: Spring Security for all but a few routes, also for /error, and an advice that
 * handles Exception. Every user has the password "right".
 */
@Configuration(proxyBeanMethods = false)
@EnableAutoConfiguration
@EnableAsync
@Import({SecuredApplication.Login.class, SecuredApplication.Work.class})
class SecuredApplication {
    /** Methods put here what they have begun, for the test to end it. */
    static final BlockingQueue<Object> BEGUN = new LinkedBlockingQueue<>();

    @Bean
    SecurityFilterChain security(HttpSecurity http) {
        return http.authorizeHttpRequests(requests -> requests.requestMatchers("/public/**")
                        .permitAll()
                        .anyRequest()
                        .authenticated())
                .csrf(csrf -> csrf.disable())
                .formLogin(Customizer.withDefaults())
                .httpBasic(Customizer.withDefaults())
                .build();
    }

    @Bean
    Plans plans() {
        return new Plans();
    }

    @Bean(defaultCandidate = false)
    Executor mail(ThreadPoolTaskExecutorBuilder builder) {
        return builder.build();
    }

    /** Answers outside Spring MVC, which would clear the response's buffer by itself. */
    @Bean
    FilterRegistrationBean<Filter> download(Work work) {
        var download = new FilterRegistrationBean<Filter>((_, response, _) -> {
            response.setContentLength(2);
            response.getOutputStream().write('o');
            work.sms();
            response.getOutputStream().write('k');
        });
        download.addUrlPatterns("/public/download");
        return download;
    }

    static class Plans {
        public String rateOf(Principal user) {
            return switch (user.getName()) {
                case "gold" -> "3/365d";
                case "planless" -> null;
                default -> "2/365d";
            };
        }
    }

    static class Login implements AuthenticationProvider {
        private final Permitd permits;

        Login(Permitd permits) {
            this.permits = permits;
        }

        @Override
        @Limit(name = "login", per = "#attempt.name", rate = "2/365d")
        public Authentication authenticate(Authentication attempt) {
            if (!attempt.getCredentials().equals("right")) {
                throw new BadCredentialsException("wrong password");
            }
            permits.semaphore("login/" + attempt.getName())
                    .consumeAsync(Request.permits(1).rate("2/365d").refill())
                    .join();
            return UsernamePasswordAuthenticationToken.authenticated(attempt.getName(), null, List.of());
        }

        @Override
        public boolean supports(Class<?> type) {
            return true;
        }
    }

    static class Work {
        @Async("mail")
        @Limit(name = "mail", concurrency = 2, maxWait = "1h")
        void mail(CompletableFuture<Void> sent) {
            BEGUN.add(sent);
            sent.join();
        }

        @Limit(name = "ask", concurrency = 1, maxWait = "0s")
        CompletableFuture<String> ask(CompletableFuture<String> reply) {
            return reply;
        }

        @Limit(name = "summary", rate = "1000/365d", cost = "800")
        CompletableFuture<String> summarize() {
            BEGUN.add(Admission.current());
            return new CompletableFuture<>();
        }

        @Limit(name = "sms", rate = "1/365d")
        void sms() {}

        @Scheduled(cron = "-")
        @Limit(name = "export", rate = "1/365d", cost = "2")
        void export() {}
    }

    @RestControllerAdvice
    static class Bugs {
        @ExceptionHandler(produces = MediaType.APPLICATION_JSON_VALUE)
        ResponseEntity<String> bug(Exception error) {
            return ResponseEntity.internalServerError().body("bug");
        }
    }

    @RestController
    @Limit(name = "api", per = "#request.userPrincipal.name", rate = "@plans.rateOf(#request.userPrincipal)")
    static class Api {
        @GetMapping("/orders")
        String orders() {
            return "orders";
        }

        @GetMapping("/search")
        @Limit(name = "search", per = "#request", rate = "1/365d")
        String search(@RequestParam String request) {
            return "found";
        }

        String noRoute() {
            return "free";
        }
    }

    /** With Reactor on the class path, Spring cancels a route's future at the timeout. Without it, Spring does not. */
    static class Message extends CompletableFuture<String> {
        @Override
        public boolean cancel(boolean mayInterrupt) {
            return false;
        }
    }

    interface SignUps {
        @GetMapping("/public/sign-up")
        String signUp();
    }

    @RestController
    static class Routes implements SignUps {
        private final Work work;

        Routes(Work work) {
            this.work = work;
        }

        @Override
        @Limit(name = "sign-up", per = "#request.remoteAddr", rate = "1/365d")
        public String signUp() {
            return "welcome";
        }

        @GetMapping("/public/wrapped")
        void wrapped() {
            try {
                work.sms();
            } catch (RefusedException refusal) {
                throw new CompletionException(refusal);
            }
        }

        /** The response times out as soon as the container looks. */
        @GetMapping("/public/poll")
        @Limit(name = "poll", concurrency = 1, maxWait = "0s")
        Message poll(HttpServletRequest request) {
            WebAsyncUtils.getAsyncManager(request).getAsyncWebRequest().setTimeout(1L);
            var message = new Message();
            BEGUN.add(message);
            return message;
        }

        @GetMapping(path = "/chat", produces = MediaType.TEXT_EVENT_STREAM_VALUE)
        @Limit(name = "chat", concurrency = 1, maxWait = "0s")
        Flux<String> chat() {
            Sinks.Many<String> words = Sinks.many().unicast().onBackpressureBuffer();
            BEGUN.add(words);
            return words.asFlux().startWith("hello");
        }
    }

    /** Has a handler of its own for a superclass of the refusal. */
    @RestController
    static class OwnHandler {
        @GetMapping("/public/own")
        @Limit(name = "own", rate = "1/365d")
        void get() {}

        @ExceptionHandler
        ResponseEntity<String> refuse(ErrorResponseException error) {
            return ResponseEntity.status(error.getStatusCode()).body("own handler");
        }
    }

    @RestController
    static class Advised {
        @GetMapping("/public/advised")
        @Limit(name = "advised", rate = "1/365d")
        void get() {}
    }

    @Order(1)
    @RestControllerAdvice(assignableTypes = Advised.class)
    static class ScopedAdvice extends ResponseEntityExceptionHandler {
        @Override
        protected ResponseEntity<Object> createResponseEntity(
                Object body, HttpHeaders headers, HttpStatusCode status, WebRequest request) {
            return new ResponseEntity<>("scoped advice", headers, status);
        }
    }
}
