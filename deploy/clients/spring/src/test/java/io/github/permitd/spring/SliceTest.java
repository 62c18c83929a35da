package io.github.permitd.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.springframework.test.web.servlet.request.MockMvcRequestBuilders.get;

import io.github.permitd.spring.SecuredApplication.Routes;
import io.github.permitd.spring.SecuredApplication.Work;
import java.util.Locale;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.webmvc.test.autoconfigure.WebMvcTest;
import org.springframework.context.MessageSource;
import org.springframework.context.annotation.Bean;
import org.springframework.context.support.StaticMessageSource;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.web.servlet.MockMvc;

/** Tests a slice with a controller that has an interface. Spring Boot's own problem details are on. */
@WebMvcTest(properties = "spring.mvc.problemdetails.enabled=true")
@ContextConfiguration(classes = {Routes.class, Work.class, SliceTest.Titles.class})
@AutoConfigureTestPermitd
class SliceTest {
    /** Only Spring's own handler looks up the title. */
    static class Titles {
        @Bean
        MessageSource messageSource() {
            var titles = new StaticMessageSource();
            titles.addMessage("problemDetail.title." + RefusedException.class.getName(), Locale.ENGLISH, "Slow down");
            return titles;
        }
    }

    @Test
    void aSliceIsLimitedAndBootWritesTheProblem(@Autowired MockMvc mvc) throws Exception {
        var first = mvc.perform(get("/public/sign-up")).andReturn().getResponse();
        var refusal = mvc.perform(get("/public/sign-up")).andReturn().getResponse();

        assertEquals(200, first.getStatus());
        assertEquals("\"requests\";q=1;w=31536000", first.getHeader("RateLimit-Policy"));
        assertEquals(429, refusal.getStatus());
        String body = refusal.getContentAsString();
        assertTrue(body.contains("\"title\":\"Slow down\""), body);
    }
}
