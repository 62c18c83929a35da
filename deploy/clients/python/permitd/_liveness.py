"""Decides when to ping a server, and when its silence means that it is frozen. All times are in seconds.

A frozen server keeps its connections open. Say it freezes just before a call, and there is a second server. After 0.4 s
of silence the client pings, and after another second it moves on. Without a call, these steps take 5 s and 7 s.
"""

import math

from ._clock import now

# TICK is the time between two checks of the connection and the deadlines.
TICK = 0.2
# PING_EVERY is the usual time between two pings.
PING_EVERY = 5.0
# While a call is unanswered and younger than RECENT_CALL_AGE, the client pings after a silence of PROBE_AFTER.
RECENT_CALL_AGE = 5.0
PROBE_AFTER = 0.4
# PROBE_AT_FRONT_AFTER is that silence for an older request at the front of a queue.
PROBE_AT_FRONT_AFTER = 1.0
# PONG_TIMEOUT is how long a server may be silent after a ping. The short one applies if reconnecting would help a call.
PONG_TIMEOUT = 7.0
SHORT_PONG_TIMEOUT = 1.0


class Liveness:
    """Tracks the silence of the current server, and the one ping that may be unanswered."""

    def __init__(self) -> None:
        # _silence is counted in ticks, so a pause of this process does not count against the server.
        self._silence = 0.0
        # _ping_sent_at is 0 while no ping is unanswered.
        self._ping_sent_at = 0.0
        self._next_ping_at = 0.0
        # _round_trip is how long the last ping took, or how long the client waited for its pong in vain.
        self._round_trip = 0.0

    def note_dial(self) -> None:
        self._silence = 0
        self._ping_sent_at = 0

    def note_tick(self) -> None:
        self._silence += TICK

    def note_message(self) -> None:
        self._silence = 0

    def note_ping(self) -> None:
        self._ping_sent_at = now()
        self._next_ping_at = now() + PING_EVERY
        self._silence = 0

    def note_pong(self) -> float:
        """Returns when the ping was sent that the pong answers."""
        sent_at = self._ping_sent_at
        self._ping_sent_at = 0
        self._round_trip = now() - sent_at
        return sent_at

    def note_missed_pong(self, timeout: float) -> None:
        """Gives the next server more time, because moving on does not help if all servers are slow."""
        self._round_trip = timeout

    def awaits_pong(self) -> bool:
        return self._ping_sent_at != 0

    def is_pong_late(self) -> bool:
        return self.awaits_pong() and now() - self._ping_sent_at > SHORT_PONG_TIMEOUT

    def is_silent_for(self, timeout: float) -> bool:
        return self._silence > timeout

    def pong_timeout(self, *, urgent: bool) -> float:
        """Returns how long the server may be silent after a ping. urgent says that reconnecting would help a call."""
        return min(SHORT_PONG_TIMEOUT + self._network_slack(), PONG_TIMEOUT) if urgent else PONG_TIMEOUT

    def is_ping_due(self, newest_call_age: float, at_front: bool) -> bool:
        """Whether to ping now. at_front says that a request at the front of a queue could move to another server."""
        probe_after = math.inf
        if newest_call_age < RECENT_CALL_AGE:
            probe_after = PROBE_AFTER
        elif at_front:
            probe_after = PROBE_AT_FRONT_AFTER
        return now() >= self._next_ping_at or self._silence >= probe_after + self._network_slack()

    def _network_slack(self) -> float:
        return 4 * self._round_trip
