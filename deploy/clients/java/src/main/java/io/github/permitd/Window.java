package io.github.permitd;

import java.util.ArrayDeque;
import java.util.Queue;

/**
 * Limits the acquires and consumes that the server has not read yet. It belongs to the event loop. See "In a spike" in
 * deploy/clients/PROTOCOL.md.
 *
 * <p>A request that was sent cannot be taken back, and releases wait behind it. Say callers have a timeout of 3 s, and
 * call twice as often as the server answers. If all requests were sent, the server would soon serve only callers who
 * have left. So further requests wait in a backlog, where giving up costs nothing. All other messages pass them.
 *
 * <p>A response shows that the server has read a request, but it also waits for the nodes and the policy. So a busy
 * client sends a marker too, which is a ping that the server answers as soon as it has read that far. While requests
 * wait here, a late marker shrinks the window, and a timely one grows it.
 *
 * <p>A busy program and a slow link delay markers too, and holding requests back would only make their calls fail. So a
 * marker counts as late only if the clock in its pong shows that it was read late. And a delay that remains at the
 * smallest size is the link's.
 *
 * <p>No timer lets requests pass, because that would keep feeding a server that has stopped reading.
 * server/client/RATIONALE.md has the other reasons for these rules.
 */
final class Window {
    // This is the size outside a spike.
    private static final int CALM_SIZE = 2048;

    // These are the smallest sizes while no caller leaves before its turn, and once callers do.
    private static final int MIN_SIZE = 16;
    private static final int MIN_SIZE_OVERRUN = 4;

    // While the window has room, a marker needs this many unread requests, and this long since the last marker.
    private static final int MARKER_FROM = 16;
    private static final long MARKER_INTERVAL_MS = 50;

    // A marker is slow if its delay exceeds MARKER_LATE_MS. A slow marker begins a spike if the server has read it more
    // than READ_LATE_CALM_MS after it was written, which is above the jitter of a bad link. In a spike, READ_LATE_MS
    // makes it late.
    private static final long MARKER_LATE_MS = 100;
    private static final long READ_LATE_MS = 25;
    private static final long READ_LATE_CALM_MS = 500;

    /** A spike lasts this long unless it begins anew. That bounds the harm of a wrong guess. */
    private static final long SPIKE_LENGTH_MS = 10_000;

    // After so many late markers in a row at the smallest size, their delay is excused. Once callers leave, a spike is
    // more likely than a slow link, so it takes the second number.
    private static final int MAX_FUTILE = 3;
    private static final int MAX_FUTILE_OVERRUN = 12;

    /** After this delay, no request has room until the marker is answered. */
    private static final long MARKER_OVERDUE_MS = 300;

    /** A faster marker lowers excusedDelay by one part in so many of the difference, so jitter does not undo it. */
    private static final int EXCUSE_DECAY = 8;

    /** A call whose next attempt needs room. */
    interface Entry {
        double beganAt();

        int priority();

        boolean hasCallerLeft();

        /** Returns whether a response in a spike would come too late for an attempt that is sent now. */
        boolean isShortOfTime();

        /** Sends the attempt and calls {@link #countRequest}, or else fails the call. */
        void sendAttempt();
    }

    private final Clock clock;
    private final Runnable markerSender;

    private final Backlog unsent = new Backlog();

    /** The calls whose further attempts wait, because {@link #CALM_SIZE} requests are unread. */
    private final Queue<Entry> repeats = new ArrayDeque<>();

    /** Whether a caller has left before its turn, and unsent has not been empty since. */
    private boolean overrun;

    /** How many requests may be unread. It outlives a connection, since a spike does too. */
    private long size = CALM_SIZE;

    /** The end of the spike, unless it begins anew. It outlives a connection too. */
    private double spikeEnd = Clock.LONG_AGO;

    // These are the numbers of the last request that was sent, is known to be read, and went before the last marker.
    private long lastSent;
    private long lastRead;
    private long lastBeforeMarker;

    private boolean awaitingMarker;
    private double markerSentAt = Clock.LONG_AGO;

    /** The shortest round trip on this connection, which stands for the network's delay. */
    private double fastestPing = Clock.NEVER;

    /** How much longer than fastestPing a marker takes through no fault of the server. */
    private double excusedDelay;

    /** How many markers in a row were late although the window had its smallest size. */
    private int futileMarkers;

    Window(Clock clock, Runnable markerSender) {
        this.clock = clock;
        this.markerSender = markerSender;
    }

    /** Has the call send its first attempt, now or once the server has read enough. */
    void sendWhenRoom(Entry call) {
        if (unsent.isEmpty() && repeats.isEmpty() && hasRoom() && !call.hasCallerLeft()) {
            call.sendAttempt();
        } else {
            unsent.add(call);
        }
        fill();
    }

    /**
     * Has the call send a further attempt, which passes all first attempts and ignores a spike. Only the calm size
     * limits it, so that a release need not wait behind 100,000 attempts after a reconnect. The protocol would let them
     * all pass, but that release would then wait for seconds, and time out.
     */
    void sendAgain(Entry call) {
        repeats.add(call);
        fill();
    }

    /** Counts an acquire or a consume that is being sent, and returns its number. The first number is 1. */
    long countRequest() {
        return ++lastSent;
    }

    /** Notes that the server has read all requests up to the one with this number. */
    void readUpTo(long number) {
        lastRead = Math.max(lastRead, number);
        if (!unsent.isEmpty() || !repeats.isEmpty()) {
            fill();
        }
    }

    void pingTook(double roundTrip) {
        fastestPing = Math.min(fastestPing, roundTrip);
    }

    /** Handles the pong of the marker, which the server read readDelay after it was written, and adapts the window. */
    void markerAnswered(double readDelay) {
        pingTook(clock.now() - markerSentAt);
        double delay = markerDelay();
        boolean slow = delay > MARKER_LATE_MS;
        // A fast server can read a whole calm window within READ_LATE_CALM_MS, and still be too slow for the callers.
        boolean overflows = size == CALM_SIZE && overrun && unread() + unsent.size() > CALM_SIZE;
        if (slow && !unsent.isEmpty() && readDelay > (overflows ? READ_LATE_MS : READ_LATE_CALM_MS)) {
            spikeEnd = clock.now() + SPIKE_LENGTH_MS;
        }
        boolean inSpike = clock.now() < spikeEnd;
        boolean late = inSpike && slow && readDelay > READ_LATE_MS;

        futileMarkers = late && size <= smallestSize() ? futileMarkers + 1 : 0;
        boolean linkIsSlower = futileMarkers >= (overrun ? MAX_FUTILE_OVERRUN : MAX_FUTILE);
        boolean programIsBusy = slow && !inSpike && readDelay <= READ_LATE_MS;
        if (programIsBusy || linkIsSlower) {
            excusedDelay += delay;
        } else if (delay < 0) {
            excusedDelay += delay / EXCUSE_DECAY;
        }

        if (unsent.isEmpty()) {
            size = CALM_SIZE;
        } else if (late) {
            size = Math.max(smallestSize(), Math.min(size, unread()) / 2);
        } else {
            size = Math.min(CALM_SIZE, size + size / 2);
        }
        awaitingMarker = false;
        readUpTo(lastBeforeMarker);
    }

    /** Forgets all but the size and the spike at the end of a connection. The calls ask again over the next one. */
    void clear() {
        unsent.clear();
        repeats.clear();
        overrun = false;
        lastRead = lastSent;
        awaitingMarker = false;
        markerSentAt = Clock.LONG_AGO;
        fastestPing = Clock.NEVER;
        excusedDelay = 0;
        futileMarkers = 0;
    }

    /**
     * Sends the requests that have room, and then a marker if one is due.
     *
     * <p>In a lasting spike, the oldest request is always about to time out. So once callers leave before their turn, a
     * request that is short of time is not sent either, and ends at its own timeout.
     */
    private void fill() {
        while (!repeats.isEmpty() && unread() < CALM_SIZE) {
            Entry call = repeats.remove();
            if (!call.hasCallerLeft()) {
                call.sendAttempt();
            }
        }
        while (repeats.isEmpty() && !unsent.isEmpty() && hasRoom()) {
            Entry call = unsent.remove();
            boolean left = call.hasCallerLeft();
            if (left && !overrun && !unsent.isEmpty()) {
                // The excuse has not saved the callers, so it may hide a real spike.
                excusedDelay = 0;
            }
            overrun = !unsent.isEmpty() && (overrun || left);
            if (!left && !(overrun && call.isShortOfTime())) {
                call.sendAttempt();
            }
        }
        if (!awaitingMarker && isMarkerDue()) {
            awaitingMarker = true;
            markerSentAt = clock.now();
            lastBeforeMarker = lastSent;
            markerSender.run();
        }
    }

    private boolean hasRoom() {
        boolean overdue = awaitingMarker && markerDelay() > MARKER_OVERDUE_MS;
        return unread() < size && !overdue;
    }

    private boolean isMarkerDue() {
        boolean full = unread() >= size || !repeats.isEmpty();
        return full || unread() >= MARKER_FROM && clock.now() >= markerSentAt + MARKER_INTERVAL_MS;
    }

    /** Returns how much longer than expected the last marker has taken by now. */
    private double markerDelay() {
        return clock.now() - markerSentAt - fastestPing - excusedDelay;
    }

    private long smallestSize() {
        return overrun ? MIN_SIZE_OVERRUN : MIN_SIZE;
    }

    private long unread() {
        return lastSent - lastRead;
    }
}
