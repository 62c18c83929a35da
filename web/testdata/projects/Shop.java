package example;

import io.github.permitd.*;
import io.github.permitd.spring.*;
import jakarta.servlet.Filter;
import jakarta.servlet.http.*;
import java.security.Principal;
import java.util.concurrent.Executor;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.task.ThreadPoolTaskExecutorBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.http.ResponseEntity;
import org.springframework.scheduling.annotation.*;
import org.springframework.web.bind.annotation.*;

/** The application of docs/spring.md. The test puts the page's loose methods into the class Examples. */
@SpringBootApplication
@EnableScheduling
public class Shop {
  public static void main(String[] args) {
    SpringApplication.run(Shop.class, args);
  }

  @Bean
  Filter signInAnna() {
    return (request, response, chain) -> chain.doFilter(new HttpServletRequestWrapper((HttpServletRequest) request) {
      @Override
      public Principal getUserPrincipal() {
        return () -> "anna";
      }
    }, response);
  }

  @RestController
  record Orders(Examples examples) {
    @GetMapping("/pdf")
    byte[] pdf() {
      return examples.render("an order");
    }

    @PostMapping("/login")
    ResponseEntity<Void> logIn(@RequestBody String password) throws InterruptedException {
      return ResponseEntity.status(examples.logIn("anna@example.com", password) ? 200 : 401).build();
    }

    @PostMapping("/clean-up")
    void cleanUp() {
      examples.cleanUp();
    }
  }

  @RestController
  static class Examples {
    record Answer(String text, long tokens) {}

    @Autowired Permitd permits;

    static boolean isPassword(String email, String password) {
      return password.equals("right");
    }

    static Answer askModel(String prompt) {
      return new Answer("an answer", Long.parseLong(prompt));
    }

    static byte[] toPdf(String order) {
      return (order + " under " + Admission.current().lease().orElseThrow().semaphore()).getBytes();
    }

    static void deleteOldOrders() {}

    // The page's methods follow.
  }
}
