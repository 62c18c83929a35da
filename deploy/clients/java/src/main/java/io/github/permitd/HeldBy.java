package io.github.permitd;

import java.time.Duration;

/**
 * The oldest lease that kept a request from its permits.
 *
 * @param id the lease's public id
 * @param holder the name that the holder chose
 * @param principal the name of the holder's token
 * @param age the time from the grant to the refusal
 */
public record HeldBy(String id, String holder, String principal, Duration age) {
    static HeldBy of(Message lease) {
        Duration age = Duration.ofMillis(lease.number("age_ms"));
        return new HeldBy(lease.text("id"), lease.text("holder"), lease.text("principal"), age);
    }
}
