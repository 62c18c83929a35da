"""Keeps a program's spike out of its connection. deploy/clients/PROTOCOL.md has the rule. All times are in seconds.

A request that was sent cannot be taken back, and releases wait behind it. Say callers have a timeout of 3 s, and call
twice as often as the server answers. If all requests were sent, the server would soon serve only callers who have left.
So only a window of requests may be unread by the server. The others wait here, where giving up costs nothing.

An answer shows that the server has read a request, but it also waits for the nodes and the policy. So a busy client
sends a marker too, which is a ping that the server answers as soon as it has read that far.

A busy program and a slow link delay markers too, and holding requests back would only make their calls fail. So a
marker counts as late only if the clock in its pong shows that it was read late. And a delay that remains at the
smallest size is the link's.
"""

import math
from collections import defaultdict, deque
from collections.abc import Callable

from ._clock import now
from ._request import Asked

# SIZE_CALM is the size of the window outside a spike.
SIZE_CALM = 2048
# SIZE_MIN is its smallest size while no caller leaves before its turn, and SIZE_MIN_OVERRUN once callers do.
SIZE_MIN = 16
SIZE_MIN_OVERRUN = 4
# While the window has room, a marker is sent only from MARKER_FROM unread requests on, and only every MARKER_EVERY.
MARKER_FROM = 16
MARKER_EVERY = 0.05
# A marker is slow if its delay exceeds MARKER_LATE. A slow marker begins a spike if the server has read it more than
# READ_LATE_CALM after it was written, which is above the jitter of a bad link. In a spike, READ_LATE makes it late.
MARKER_LATE = 0.1
READ_LATE = 0.025
READ_LATE_CALM = 0.5
# SPIKE_LENGTH is how long a spike lasts unless it begins anew. It bounds the harm of a wrong guess.
SPIKE_LENGTH = 10.0
# After FUTILE_MAX late markers in a row at the smallest size, their delay is excused. Once callers leave, a spike is
# more likely than a slow link, so it takes FUTILE_MAX_OVERRUN.
FUTILE_MAX = 3
FUTILE_MAX_OVERRUN = 12
# A faster marker lowers the excused delay by one part in EXCUSE_DECAY of the difference, so jitter does not undo it.
EXCUSE_DECAY = 8
# MARKER_OVERDUE is the delay from which no request has room until the marker is answered.
MARKER_OVERDUE = 0.3
# Each point of priority is a head start of PRIORITY_STEP, as in a server's queue.
PRIORITY_STEP = 10.0
PRIORITY_MAX = 100


class Window:
    """Limits the acquires and consumes that the server has not read yet."""

    def __init__(self, send_request: Callable[[Asked], None], send_marker: Callable[[], None]) -> None:
        """send_request must call note_sent if it sends the request."""
        self._send_request = send_request
        self._send_marker = send_marker
        # _size and _spike_end outlive a connection, since a spike does too.
        self._size = SIZE_CALM
        self._spike_end = -math.inf
        # _sent is the number of the last request that was sent, and _read that of the last one known to be read.
        self._sent = 0
        self.reset()

    def reset(self) -> None:
        """Empties the window at the end of a connection. The channel resumes all requests over the next one."""
        self._read = self._sent
        # _unsent has the requests that wait for room, in a lane for each priority, oldest first. No lane is empty.
        # Their callers may have left.
        self._unsent: defaultdict[int, deque[Asked]] = defaultdict(deque)
        # _overrun says that a caller has left before its turn, and that _unsent has not been empty since.
        self._overrun = False
        # _marker_follows is the number of the last request before the unanswered marker, or None without such a marker.
        self._marker_follows: int | None = None
        self._marker_sent_at = -math.inf
        # _fastest_ping stands for the network's delay.
        self._fastest_ping = math.inf
        # _excused_delay is how much longer than _fastest_ping a marker takes through no fault of the server.
        self._excused_delay = 0.0
        # _futile_markers counts the markers in a row that were late although the window had its smallest size.
        self._futile_markers = 0

    def send_when_room(self, a: Asked) -> None:
        """Sends the first attempt of a request, now or once the server has read enough."""
        if not self._unsent and self._has_room():
            self._send_request(a)
        else:
            self._unsent[_priority_of(a)].append(a)
        self._fill()
        a.held_back = not a.attempts

    def note_sent(self, a: Asked) -> None:
        self._sent += 1
        a.number = self._sent

    def note_read(self, number: int) -> None:
        """Notes that the server has read all requests up to the one with this number."""
        self._read = max(self._read, number)
        if self._unsent:
            self._fill()

    def note_round_trip(self, ping_sent_at: float) -> None:
        self._fastest_ping = min(self._fastest_ping, now() - ping_sent_at)

    def note_marker_pong(self, read_delay: float) -> None:
        """Adapts the window to a marker that the server read read_delay after it was written."""
        self.note_round_trip(self._marker_sent_at)
        delay = self._marker_delay()
        slow = delay > MARKER_LATE
        # A fast server can read a whole calm window within READ_LATE_CALM, and still be too slow for the callers.
        backlog = sum(map(len, self._unsent.values()))
        overflows = self._size == SIZE_CALM and self._overrun and self._unread() + backlog > SIZE_CALM
        if slow and self._unsent and read_delay > (READ_LATE if overflows else READ_LATE_CALM):
            self._spike_end = now() + SPIKE_LENGTH
        in_spike = now() < self._spike_end
        late = in_spike and slow and read_delay > READ_LATE
        smallest = SIZE_MIN_OVERRUN if self._overrun else SIZE_MIN

        self._futile_markers = self._futile_markers + 1 if late and self._size <= smallest else 0
        link_is_slower = self._futile_markers >= (FUTILE_MAX_OVERRUN if self._overrun else FUTILE_MAX)
        program_is_busy = slow and not in_spike and read_delay <= READ_LATE
        if program_is_busy or link_is_slower:
            self._excused_delay += delay
        elif delay < 0:
            self._excused_delay += delay / EXCUSE_DECAY

        if not self._unsent:
            self._size = SIZE_CALM
        elif late:
            self._size = max(smallest, min(self._size, self._unread()) // 2)
        else:
            self._size = min(SIZE_CALM, self._size + self._size // 2)
        follows = self._marker_follows or 0
        self._marker_follows = None
        self.note_read(follows)

    def _unread(self) -> int:
        return self._sent - self._read

    def _marker_delay(self) -> float:
        return now() - self._marker_sent_at - self._fastest_ping - self._excused_delay

    def _has_room(self) -> bool:
        overdue = self._marker_follows is not None and self._marker_delay() > MARKER_OVERDUE
        return self._unread() < self._size and not overdue

    def _is_marker_due(self) -> bool:
        unread = self._unread()
        return unread >= self._size or unread >= MARKER_FROM and now() >= self._marker_sent_at + MARKER_EVERY

    def _fill(self) -> None:
        """Sends the requests that have room, and then a marker if one is due.

        In a lasting spike, the oldest request is always about to time out. So once callers leave before their turn, a
        request that is short of time is not sent either, and ends at its own timeout."""
        while self._unsent and self._has_room():
            a = self._take_next()
            overrun = bool(self._unsent) and (self._overrun or a.releasing)
            if overrun and not self._overrun:
                self._excused_delay = 0  # The excuse has not saved the callers, so it may hide a real spike.
            self._overrun = overrun
            if not a.releasing and not (self._overrun and a.is_short_of_time()):
                self._send_request(a)
        if self._marker_follows is None and self._is_marker_due():
            self._marker_follows = self._sent
            self._marker_sent_at = now()
            self._send_marker()

    def _take_next(self) -> Asked:
        priority = min(self._unsent, key=self._turn_of) if len(self._unsent) > 1 else next(iter(self._unsent))
        lane = self._unsent[priority]
        if len(lane) == 1:
            del self._unsent[priority]
        return lane.popleft()

    def _turn_of(self, priority: int) -> float:
        """Orders the lanes. A request whose caller has left goes first, or such requests would pile up behind urgent ones."""
        first = self._unsent[priority][0]
        return -math.inf if first.releasing else first.began - priority * PRIORITY_STEP


def _priority_of(a: Asked) -> int:
    """Returns 0 for a priority that the server will refuse, which bounds the number of lanes."""
    priority = a.message.get("priority")
    return priority if isinstance(priority, int) and abs(priority) <= PRIORITY_MAX else 0
