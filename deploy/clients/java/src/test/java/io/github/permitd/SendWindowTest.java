package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;

class SendWindowTest {
    private final SendWindow window = new SendWindow();
    private final List<String> sent = new ArrayList<>();

    @Test
    void eachResponseLetsTheNextRequestPass() {
        submit(2000);
        assertEquals(1000, sent.size());

        window.settled("7");
        window.settled("3");
        window.settled("the ref of a ping");

        assertEquals(List.of("1000", "1001"), sent.subList(1000, sent.size()));
    }

    @Test
    void requestsWithoutAResponseDoNotBlockTheOthersForEver() {
        submit(2000);

        window.tick();

        assertEquals(1050, sent.size());
    }

    private void submit(int requests) {
        for (int i = 0; i < requests; i++) {
            String ref = Integer.toString(i);
            window.whenRoom(() -> {
                sent.add(ref);
                window.sent(ref);
            });
        }
    }
}
