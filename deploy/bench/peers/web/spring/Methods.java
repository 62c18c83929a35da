package bench;

import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import io.github.permitd.spring.Limit;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;

/**
 * Calls a method with a concurrency if the first argument is "limited", and otherwise acquires by itself. Neither waits
 * for the release. Input and output are those of deploy/bench/driver.
 */
@EnableAutoConfiguration
public class Methods {
    @Limit(name = "pdf", per = "#user", concurrency = 2, maxWait = "1m")
    String render(String user) {
        return "ok";
    }

    static void main(String[] args) throws Exception {
        var context = new SpringApplicationBuilder(Methods.class).web(WebApplicationType.NONE).run(args);
        Methods bean = context.getBean(Methods.class);
        RemoteSemaphore semaphore = context.getBean(Permitd.class).semaphore("pdf/anna");
        Request request = Request.permits(1).limit(2);
        Callable<?> call =
                args[0].equals("limited") ? () -> bean.render("anna") : () -> semaphore.acquire(request).releaseAsync();
        for (Scanner in = new Scanner(System.in); in.hasNext(); ) {
            long length = TimeUnit.MILLISECONDS.toNanos(in.nextLong());
            long began = System.nanoTime();
            List<Long> took = new ArrayList<>();
            do {
                long called = System.nanoTime();
                call.call();
                took.add(System.nanoTime() - called);
            } while (System.nanoTime() - began < length);
            double seconds = (System.nanoTime() - began) / 1e9;
            took.sort(null);
            System.out.println(took.size() + " " + seconds + " " + took.get(took.size() / 2));
        }
    }
}
