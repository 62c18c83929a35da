"""Decides how long to pause between dials. All times are in seconds.

Say there are the servers A, B and C, and the connection to A breaks. The client dials B immediately, and then C. It
pauses only when all three have failed, for a tenth of the time that the outage has lasted: 50 ms at first, and 2 s from
20 s on. At random, a pause is up to half shorter or longer.
"""

import random
from collections.abc import Callable

from ._clock import now
from ._request import Problem
from ._servers import is_permanent

# PAUSE_MIN and PAUSE_MAX bound the pause after all servers have failed.
PAUSE_MIN = 0.05
PAUSE_MAX = 2.0
# RESTART_PAUSE bounds that pause after a server has announced its restart, for up to DOWNTIME_MAX.
RESTART_PAUSE = 0.1
DOWNTIME_MAX = 60.0
# RESTART_TIME is how long even a call with wait=0 waits for a server that has announced its restart.
RESTART_TIME = 2.0
# A client that only holds leases waits this many times as long as a restarting server asks, so that callers go first.
HOLDER_DELAY_FACTOR = 3


class Redial:
    """Remembers the failures of an outage. time_left returns the shortest validity of the client's leases."""

    def __init__(self, server_count: int, time_left: Callable[[], float]) -> None:
        self._server_count = server_count
        self._time_left = time_left
        self._outage_began = 0.0
        # _failures counts the dials and connections that have failed in this outage.
        self._failures = 0
        # _permanent_failures counts the failures in a row that no retry can fix, such as an untrusted certificate.
        self._permanent_failures = 0
        # The outage is over if the open connection lasts until _recovered_at.
        self._recovered_at = 0.0
        # _requested_pause is the pause that a restarting server has asked for, or 0.
        self._requested_pause = 0.0
        self._restart_ends_at = 0.0
        self._holders_dial_at = 0.0

    def reset_backoff(self) -> None:
        self._failures = 0
        self._outage_began = now()

    def note_welcome(self) -> None:
        self._permanent_failures = 0
        self._requested_pause = 0
        self._holders_dial_at = 0
        # A welcome alone does not end an outage, because a server that refuses every request also sends one.
        self._recovered_at = now() + PAUSE_MAX

    def note_grant(self) -> None:
        self._recovered_at = 0

    def note_restart(self, requested_pause: float) -> None:
        self._requested_pause = requested_pause
        self._restart_ends_at = now() + RESTART_TIME
        self._holders_dial_at = now() + min(HOLDER_DELAY_FACTOR * requested_pause, self._time_left() / 3)

    def note_failure(self, error: Exception, was_open: bool) -> None:
        """Counts a failed dial or, if was_open is set, the end of a connection."""
        if was_open and now() >= self._recovered_at:
            self.reset_backoff()
        if isinstance(error, Problem) and error.kind == "draining":
            self._restart_ends_at = now() + RESTART_TIME
        self._failures += 1
        self._permanent_failures = self._permanent_failures + 1 if is_permanent(error) else 0

    def pause(self) -> float:
        """Returns how long to wait after the last failure."""
        all_have_failed = self._failures % self._server_count == 0
        if not all_have_failed:
            return 0
        pause = min(max((now() - self._outage_began) / 10, PAUSE_MIN), PAUSE_MAX)
        if self._requested_pause and now() < self._restart_ends_at + DOWNTIME_MAX:
            pause = max(min(pause, RESTART_PAUSE), self._requested_pause)
        # The jitter keeps the clients from dialling all at once.
        pause *= random.uniform(0.5, 1.5)
        # No lease should expire because of a pause.
        return min(pause, max(PAUSE_MIN, self._time_left() / 8))

    def has_untried_servers(self) -> bool:
        """Whether another server is left to try in this outage if the next dial fails."""
        return self._failures < self._server_count - 1

    def is_rejected_by_all(self) -> bool:
        return self._permanent_failures >= self._server_count

    def delays_holders(self) -> bool:
        """Whether a client that only holds leases should still let others reconnect first."""
        return now() < self._holders_dial_at

    def is_restarting(self, call_began: float) -> bool:
        return now() < min(self._restart_ends_at, call_began + RESTART_TIME)
