package io.github.permitd.spring;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

/** An application without routes, which deploy/tests/webroutes runs without the Servlet API. */
@EnableAutoConfiguration
@EnableScheduling
class JobApplication {
    static void main(String[] args) {
        SpringApplication.run(JobApplication.class, args);
    }

    @Scheduled(fixedDelay = 100)
    @Limit(name = "job", concurrency = 1, rate = "1/365d", unavailableAfter = "500ms")
    void run() {
        System.out.println("the job runs");
    }
}
