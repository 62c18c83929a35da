"""The connection to one server at a time: when to leave it, and when to try the next."""

import asyncio
import math
import random
from functools import partial
from typing import Any, Protocol

from ._clock import now
from ._log import warn
from ._patience import FAILOVER_TIME, PATIENCE_MIN
from ._request import Problem
from ._servers import Servers, permanent
from ._socket import InvalidResponse, Socket

TICK = 0.2  # seconds, as all times here
DIAL_TIME_MAX = 5.0
FAILURE_STALE = 1.0  # after a connection or a dial that took so long, the servers that failed before may be back
PING_EVERY = 5.0
PROBE_AFTER = 0.4  # of silence while a call is outstanding
PROBE_TIME = 5.0  # for which a call has the server probed
PROBE_FRONT = 1.0  # of silence while a request is at the front of a queue and there is another server
SILENCE_MIN = 1.0  # after a ping
SILENCE_MAX = 7.0
REDIAL_MIN = 0.05
REDIAL_MAX = 2.0
REDIAL_RESTART = 0.1  # while a server restarts,
DOWNTIME_MAX = 60.0  # for so long
RESTART_TIME = 2.0  # for a server that drains to be replaced
# For a lease that cannot wait, the other servers are dialled this often during an attempt.
HEDGE_AFTER = 0.5
HOLDER_DELAY_FACTOR = 3  # A client that only holds leases stretches reconnect_after_ms by this.


class Listener(Protocol):
    """What a connection needs of its channel."""

    def opened(self) -> None: ...
    def hear(self, m: dict[str, Any]) -> None: ...
    def pong(self, m: dict[str, Any], sent: float) -> None: ...
    def broke(self, error: Exception, was_open: bool, final: bool) -> None: ...
    def disconnected(self, socket: Socket) -> None: ...
    def crashed(self, error: Exception) -> None: ...
    def needs(self, socket: Socket) -> bool: ...
    def time_left(self) -> float: ...
    def least_patience(self, time: float, *, holders_only: bool) -> float: ...
    def only_holds(self) -> bool: ...


class Connection:
    """Goes round the servers between start and stop."""

    def __init__(self, servers: Servers, listener: Listener) -> None:
        self.socket: Socket | None = None  # None between attempts
        self.open = False  # the server has sent its welcome
        self.error: Exception | None = None  # why the last attempt ended
        self._servers = servers
        self._listener = listener
        self._parked: set[Socket] = set()  # left but open, since closing them would release leases
        self._redial: asyncio.TimerHandle | None = None
        self._turn = 0  # counts attempts
        self._token = ""  # of the latest attempt
        self._failures = 0  # in this outage
        self._rejections = 0  # permanent failures in a row
        self._outage = 0.0  # when it began
        self._good_from = 0.0  # when the open connection counts as the end of the outage
        self._pause = 0.0  # between rounds, as the server that restarts wishes
        self._restart_ends = 0.0
        # _hedges has the dials beside the current attempt, each with its turn.
        self._hedges: dict[Socket, int] = {}
        self._hedge_at = math.inf
        self._holders_dial_at = 0.0  # After a shutdown, a client that only holds leases does not dial earlier.
        self._logged: set[str] = set()  # since a server last served a request
        self._silence = 0.0  # counted in ticks, since a pause of this process is not the server's fault
        self._dialed = 0.0  # when the last attempt began
        self._dial_time = 0.0
        self._round_trip = 0.0
        self._pinged = 0.0  # when the ping was sent that is not answered; 0: there is none
        self._next_ping = 0.0

    def start(self) -> None:
        self._failures, self._outage = 0, now()
        self._dial()

    def stop(self) -> set[asyncio.Task[None]]:
        """Closes all sockets, and returns their cancelled tasks."""
        if self._redial:
            self._redial.cancel()
        sockets = self._parked | self._stop_hedging() | ({self.socket} if self.socket else set())
        self.socket, self.open, self._parked = None, False, set()
        for socket in sockets:
            socket.close()
        return {task for socket in sockets for task in socket.tasks}

    def send(self, message: dict[str, Any]) -> None:
        if self.socket and self.open:  # or all is said again over the next connection
            self.socket.send(message)

    def has(self, feature: str) -> bool:
        return self.socket is not None and feature in self.socket.features

    def is_responsive(self) -> bool:
        return self.open and not (self._pinged and now() - self._pinged > SILENCE_MIN)

    def is_restarting(self, began: float) -> bool:
        """Whether a server has just announced its end, so that a call which began then should not fail yet."""
        return now() < min(self._restart_ends, began + RESTART_TIME)

    def has_old_token(self, error: Exception) -> bool:
        """Whether an error refuses a token that has been replaced in its file, so that the next connection may work."""
        return isinstance(error, Problem) and error.status == 401 and self._servers.token.current() != self._token

    def took_long(self) -> bool:
        """Whether the last attempt outdates the failures before it."""
        return now() - self._dialed >= FAILURE_STALE

    def was_cut_short(self) -> bool:
        """Whether the last attempt to connect was slow, and did not get the full time."""
        return self.took_long() and self._dial_time < DIAL_TIME_MAX

    def ping(self) -> None:
        if not self._pinged:
            self._pinged, self._next_ping, self._silence = now(), now() + PING_EVERY, 0
            self.send({"type": "ping", "ref": "ping"})

    def tick(self, waited: float, at_front: bool, cancelling: bool) -> None:
        """Is called every TICK. waited is the age of the newest outstanding call, or infinity. at_front says that one is due soon.
        cancelling says that one is a cancel, which can overtake its stalled request over a new connection."""
        self._close_parked()
        self._silence += TICK
        may_move = waited < math.inf and len(self._servers) > 1
        patience = min(SILENCE_MIN + 4 * self._round_trip, SILENCE_MAX) if may_move or cancelling and self.has("calls") else SILENCE_MAX
        probe_after = PROBE_AFTER if waited < PROBE_TIME else PROBE_FRONT if may_move and at_front else math.inf
        if not self.open:
            if self._silence > self._dial_time:
                self.leave(TimeoutError("timed out while connecting"))
            elif now() >= self._hedge_at:
                self._hedge()
        elif self._pinged and self._silence > patience:
            self._round_trip = patience  # if all servers are slow, moving on and on would make it worse
            self.leave(ConnectionError("it is connected but does not answer"))
        elif now() >= self._next_ping or self._silence >= probe_after + 4 * self._round_trip:
            self.ping()

    def leave(self, error: Exception) -> None:
        """Gives up this attempt and plans the next."""
        if not self.socket:
            return
        if self.has_old_token(error):
            error = ConnectionError("the token was replaced in its file")
        was_open, time = self.open, now()
        self._stop_hedging()
        self._parked.add(self.socket)
        self.socket, self.open, self.error = None, False, error
        self._close_parked()
        if was_open and time >= self._good_from:
            self._failures, self._outage = 0, time
        if isinstance(error, Problem) and error.kind == "draining":
            self._restart_ends = time + RESTART_TIME
        self._failures += 1
        self._rejections = self._rejections + 1 if permanent(error) else 0
        pause = 0.0
        if self._failures % len(self._servers) == 0:
            pause = min(max((time - self._outage) / 10, REDIAL_MIN), REDIAL_MAX)
            if self._pause and time < self._restart_ends + DOWNTIME_MAX:
                pause = max(min(pause, REDIAL_RESTART), self._pause)
            pause *= random.uniform(0.5, 1.5)  # not all clients at once
            pause = min(pause, max(REDIAL_MIN, self._listener.time_left() / 8))  # or a lease is lost by it
        self._redial = asyncio.get_running_loop().call_later(pause, self._dial)
        final = self._rejections >= len(self._servers) or isinstance(error, Problem) and error.status == 401
        self._listener.broke(error, was_open, final)
        self._turn += 1

    def log_retry(self, error: Exception) -> None:
        """Logs each kind of error once for each server and outage."""
        name = self._servers.name(self._turn)
        if (key := f"{name} {getattr(error, 'kind', type(error))}") not in self._logged:
            self._logged.add(key)
            warn("permitd at %s: %s; retrying", name, error)

    def _dial(self) -> None:
        if now() < self._holders_dial_at and self._listener.only_holds():
            self._redial = asyncio.get_running_loop().call_later(REDIAL_MIN, self._dial)
            return
        self._silence, self._pinged, self._dialed = 0, 0, now()
        self._dial_time = DIAL_TIME_MAX
        if self._failures < len(self._servers) - 1:
            self._dial_time = max(PATIENCE_MIN, self._listener.least_patience(self._dialed, holders_only=False))
        if self._listener.least_patience(self._dialed, holders_only=True) < max(self._dial_time, FAILOVER_TIME):
            self._hedge_at = now() + HEDGE_AFTER
        self._token = self._servers.token.current()
        self.socket = self._connect(self._turn)

    def _connect(self, turn: int) -> Socket:
        return Socket(partial(self._servers.connect, turn, self._token), self._receive, self._ended)

    def _hedge(self) -> None:
        """Dials the other servers too. The first welcome wins."""
        self._hedge_at = now() + HEDGE_AFTER
        for turn in range(self._turn + 1, self._turn + len(self._servers)):
            if turn not in self._hedges.values():
                self._hedges[self._connect(turn)] = turn

    def _stop_hedging(self) -> set[Socket]:
        """Closes those dials, and returns them."""
        sockets = set(self._hedges)
        self._hedges.clear()
        self._hedge_at = math.inf
        for socket in sockets:
            socket.close()
        return sockets

    def _close_parked(self) -> None:
        for socket in [socket for socket in self._parked if not self._listener.needs(socket)]:
            self._parked.remove(socket)
            socket.close()

    def _ended(self, socket: Socket, error: Exception) -> None:
        self._hedges.pop(socket, None)
        if not socket.planned:
            self._listener.disconnected(socket)
        if socket is not self.socket:
            return
        if self.open and isinstance(error, InvalidResponse):
            self._listener.crashed(error)
        else:
            self.leave(error)

    def _receive(self, socket: Socket, m: dict[str, Any]) -> None:
        if self.socket and socket in self._hedges:
            self.socket.close()
            self.socket = socket
            self._turn = self._hedges.pop(socket)
        if socket is not self.socket:
            return
        self._silence = 0
        try:
            self._dispatch(m)
        except Exception as error:
            self._listener.crashed(error)

    def _dispatch(self, m: dict[str, Any]) -> None:
        match m["type"]:
            case "welcome":
                self.open, self.error, self._rejections, self._good_from = True, None, 0, now() + REDIAL_MAX
                self._pause = 0
                self._holders_dial_at = 0
                self._stop_hedging()
                self.ping()
                self._listener.opened()
            case "pong":
                sent, self._pinged = self._pinged, 0
                self._round_trip = now() - sent
                self._listener.pong(m, sent)
            case "draining":
                self._pause, self._restart_ends = m.get("reconnect_after_ms", 0) / 1000, now() + RESTART_TIME
                self._holders_dial_at = now() + min(HOLDER_DELAY_FACTOR * self._pause, self._listener.time_left() / 3)
                self.leave(ConnectionError("it is restarting"))  # the close may be reported a second later
            case kind:
                self._listener.hear(m)
                if kind in ("waiting", "granted", "consumed"):
                    self._logged.clear()
                if kind in ("granted", "consumed"):
                    self._good_from = 0
