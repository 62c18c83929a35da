"""The lease channel: all leases of a client over one connection."""

import asyncio
import contextlib
import json
import logging
import math
import os
import random
import weakref
from collections.abc import Callable
from typing import Any

from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed

from ._clock import Clock, duration, now
from ._request import Asked, LostError, Problem, Waiting
from ._servers import Servers, explain, permanent

GRACE_MAX = 600.0  # seconds, as all times here; the server cuts it to the TTL
ANSWER_TIME_MAX = 5.0  # for a release to be confirmed

DIAL_TIME_MAX = 5.0
PING_EVERY = 5.0
SILENCE_MAX = 7.0  # after a ping; then another connection is tried, while leases of the usual TTL are still valid
ANSWER_LATE = 15.0  # after the end of a wait; the server looks for a leader for 10 s
LOOK_EVERY = 0.18
READ_TIME = 0.02  # for messages that have arrived to be read
CLOSE_TIME_MAX = 1.0
REDIAL_FIRST = 0.05
REDIAL_MAX = 2.0

BACK = "-"  # begins the refs of releases and cancels; behind it stands the ref of the acquire
TRY_ELSEWHERE = ("no_leader", "quorum_unavailable", "draining")  # refusals that another server may not give

log = logging.getLogger("permitd")


class Channel:
    """Holds all leases of a client. When the connection breaks, it makes another one, attaches the leases, and asks again for those
    that wait. All its methods belong to one event loop."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._turn = 0  # counts connections, which go round the servers
        self._pid = os.getpid()
        self._ws: ClientConnection | None = None
        self._dropped: Exception | None = None  # why this client ended the connection
        self._budgets = False  # whether the server knows cost, used and backoff
        self._asked: dict[str, Asked] = {}  # by ref, from acquire until the server has nothing to do with them any more
        self._leases: dict[str, Asked] = {}  # the granted ones, by id
        self._last = 0  # ref
        self._closed = False
        self._task: asyncio.Task[None] | None = None
        self._queue: asyncio.Queue[dict[str, Any]] | None = None  # to be sent; None: there is no connection
        self._failed: Exception | None = None  # why there was none
        self._rejections = 0  # permanent failures in a row
        self._logged: set[str] = set()  # since the server last served a request
        self._heard = 0.0  # when the server last said something
        self._clock = Clock()
        self._pinged = 0.0  # when the ping was sent that is not answered; 0: there is none
        self._next_ping = 0.0
        self._connected = 0.0  # when the server was connected for certain
        self._pause = 0.0  # before the next connection, as the server wishes
        _channels.add(self)

    @property
    def inherited(self) -> bool:
        """Whether this is a forked child's copy. The connection and the leases belong to the parent."""
        return self._pid != os.getpid()

    def disown(self) -> None:
        """Lets go of the parent's socket in a forked child: the child must neither write to it nor keep it open."""
        if self._ws and not self._ws.transport.is_closing():
            with open(os.devnull, "rb") as null:  # the socket object still owns the number, so that must stay taken
                os.dup2(null.fileno(), self._ws.transport.get_extra_info("socket").fileno(), inheritable=False)
        self._ws = None

    async def acquire(self, a: Asked) -> None:
        """Waits until a request is granted."""
        if self._closed:
            a.done.set()
            raise closed_error()
        self._last += 1
        a.ref, a.answer = str(self._last), asyncio.get_running_loop().create_future()
        self._asked[a.ref] = a
        if self._queue:
            self._resume(a)
        if not self._task or self._task.done():
            self._task = asyncio.create_task(self._run())
        try:
            await a.answer
        except asyncio.CancelledError:
            self._give_back(a)
            raise

    async def release(self, a: Asked) -> None:
        self._give_back(a)
        try:
            async with asyncio.timeout(ANSWER_TIME_MAX):
                await a.done.wait()
        except TimeoutError:
            text = f"the server did not confirm the release of {a.semaphore}; the lease ends when its TTL is over"
            raise a.lost or TimeoutError(text) from None
        if a.lost:
            raise a.lost

    async def close(self) -> None:
        self._closed = True
        everything = list(self._asked.values())
        for a in everything:
            self._give_back(a)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_TIME_MAX):
                for a in everything:
                    await a.done.wait()
        if self._task:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        """Keeps a connection as long as there is something to hold or to ask for."""
        look = asyncio.create_task(self._look())
        backoff, failures = 0.0, 0
        try:
            while self._asked:
                began = now()
                self._broke(await self._serve())
                if self._heard - began > REDIAL_MAX:  # it worked for a while
                    backoff, failures = 0, 0
                self._turn += 1
                failures += 1
                if failures % len(self._servers) == 0:
                    backoff = min(max(2 * backoff, REDIAL_FIRST), REDIAL_MAX)
                    pause = min(max(backoff, self._pause), max(REDIAL_FIRST, self._time_left() / 8))  # or a lease is lost by it
                    await asyncio.sleep(pause * random.uniform(0.5, 1.5))  # not all clients at once
                self._pause = 0
        except asyncio.CancelledError:  # not finally, which also runs when a forked child collects its copy of this task
            look.cancel()
            for a in list(self._asked.values()):
                self._forget(a)
            raise
        look.cancel()

    def _time_left(self) -> float:
        """The shortest validity of all leases."""
        return min((a.until for a in self._leases.values()), default=math.inf) - now()

    async def _serve(self) -> Exception:
        """Makes a connection, takes up everything over it, and returns why it ended."""
        patience = min(DIAL_TIME_MAX, max(1, self._time_left() / 2)) if len(self._servers) > 1 else DIAL_TIME_MAX
        queue: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        writer = self._dropped = None
        try:
            async with asyncio.timeout(patience):
                ws = self._ws = await self._servers.connect(self._turn)
                writer = asyncio.create_task(_write(ws.send, queue))
                self._pinged, self._next_ping = now(), now() + PING_EVERY
                queue.put_nowait({"type": "ping", "ref": "ping"})
                m = json.loads(await ws.recv())  # the welcome
            self._queue, self._budgets, self._rejections = queue, "budgets" in (m.get("features") or ()), 0
            for a in list(self._asked.values()):
                self._resume(a)
            while True:
                self._hear(m)
                m = json.loads(await ws.recv())
        except asyncio.CancelledError:  # the client is closed, or the event loop ends
            if writer:
                writer.cancel()
            await self._leave()
            raise
        except Exception as error:  # whatever it is, callers must hear of it
            if writer:
                writer.cancel()
            reason = self._dropped or explain(error)
            self._drop(reason)
            return reason

    async def _leave(self) -> None:
        """Releases everything and closes the connection, without waiting long for a server that is silent."""
        if (ws := self._ws) and (queue := self._queue):
            for a in list(self._asked.values()):
                self._give_back(a)
            with contextlib.suppress(TimeoutError, ConnectionClosed):
                async with asyncio.timeout(CLOSE_TIME_MAX):
                    while not queue.empty():
                        await ws.send(json.dumps(queue.get_nowait()))
                    await ws.close()
        self._drop(closed_error())

    def _drop(self, why: Exception) -> None:
        """Ends the connection at once."""
        if self._ws:
            self._ws.transport.abort()
        self._ws, self._queue, self._dropped = None, None, why

    def _broke(self, error: Exception) -> None:
        """Notes that there is no connection and why."""
        self._failed = error
        self._rejections = self._rejections + 1 if permanent(error) else 0
        final = self._rejections >= len(self._servers) or isinstance(error, Problem) and error.status == 401
        for a in list(self._asked.values()):
            if a.granted:
                continue  # it is attached to the next connection, or lost in time
            if a.unsure:  # it is asked for again, and the answer may be another lease
                self._leases.pop(a.grant["id"], None)
                a.unsure, a.final, a.until = False, False, 0
            a.failures += 1
            if a.releasing:
                self._forget(a)
            elif final:
                a.reply(error)
                self._forget(a)
            else:
                a.tell(Waiting(error=error))
        if self._asked:
            self._log_retry(error)

    def _log_retry(self, error: Exception) -> None:
        """Logs each kind of error once for each server and outage."""
        name = self._servers.name(self._turn)
        if (key := f"{name} {getattr(error, 'kind', type(error))}") not in self._logged:
            self._logged.add(key)
            log.warning("permitd at %s: %s; retrying", name, error)

    def _hear(self, m: dict[str, Any]) -> None:
        """Takes in a message. Unknown ones are ignored."""
        self._heard = now()
        if m["type"] in ("waiting", "granted"):
            self._logged.clear()
        a, lease = self._asked.get(m.get("ref", "")), self._leases.get(m.get("id", ""))
        match m["type"]:
            case "waiting" if a:
                a.message["place"] = m.get("place", "")
                if "revoking_ms" in m:  # the server waits for the holders that this request supersedes
                    a.deadline = max(a.deadline, now() + m["revoking_ms"] / 1000)
                cause = {name: m[name] for name in ("cause", "budget", "share", "share_max", "detail") if name in m}
                a.tell(Waiting(m["ahead"], m.get("expected_ms", 0) / 1000, m.get("most_ms", 0) / 1000, **cause))
            case "granted" if a and not a.releasing:  # or it will be released: the server has been told
                self._grant(a, m)
            case "renewed" | "expiring" if lease:
                self._extend(lease, m)
            case "revoked" if lease and not lease.releasing:
                self._revoke(lease, m)
            case "pong":
                self._pong(m)
            case "lost" if lease and lease.releasing and m["reason"] == "released":
                self._forget(lease)  # by this client: the release has overtaken an attach
            case "lost" if lease:
                self._lose(lease, m["reason"], m.get("detail", ""))
            case "released" | "cancelled":
                if done := self._asked.get(m["ref"].removeprefix(BACK)):
                    self._forget(done)
            case "refused" | "error":
                if refused := self._asked.get(m.get("ref", "").removeprefix(BACK)):
                    self._refused(refused, Problem(**{name: value for name, value in m.items() if name not in ("type", "ref")}))
            case "draining":
                self._pause = m["reconnect_after_ms"] / 1000

    def _send(self, type: str, ref: str, **fields: Any) -> None:
        if not self._budgets:
            fields = {name: value for name, value in fields.items() if name not in ("cost", "used", "backoff")}
        if self._queue:  # or all is said again over the next connection
            self._queue.put_nowait({"type": type, "ref": ref, **fields})

    def _resume(self, a: Asked) -> None:
        """Asks for a lease, attaches it, or gives it back, whatever is due."""
        a.again = math.inf
        a.expect_renewal()
        if a.releasing:
            self._release(a)
            return
        a.asked = now()
        if a.granted:
            self._send("attach", a.ref, lease=a.grant["lease"], grace=duration(GRACE_MAX))
        else:
            least = 0.001 if a.deadline > a.began else 0  # a wait that is used up must not turn into a try
            self._send("acquire", a.ref, **a.message, wait=duration(max(least, a.deadline - a.asked)), grace=duration(GRACE_MAX))

    def _give_back(self, a: Asked) -> None:
        """Releases a lease, or takes its request out of the line."""
        if a.releasing or a.ref not in self._asked:
            return
        a.releasing, a.held_until = True, now()
        if self._queue:
            self._release(a)
        elif not a.granted:  # the server has noticed that the connection is gone
            self._forget(a)

    def _release(self, a: Asked) -> None:
        if a.granted:
            self._send("release", BACK + a.ref, lease=a.grant["lease"], **a.settlement)
        else:
            self._send("cancel", BACK + a.ref, of=a.ref)

    def _grant(self, a: Asked, m: dict[str, Any]) -> None:
        """Takes in that a lease was granted, or is attached to this connection. A message that seems to be old may just come from a
        leader whose clock is behind that of the one before, so a ping tells before anyone trusts the lease."""
        if not a.granted:
            a.grant = m
            self._leases[m["id"]] = a
        self._clock.learn(a.asked, (m["clock_ms"] + 1) / 1000)
        self._extend(a, m)
        if not a.granted and self._clock.when(a.end) - now() < m.get("validity_ms", 0) / 2000:
            a.unsure = True
            self._ping()
        else:
            self._deliver(a)

    def _deliver(self, a: Asked) -> None:
        stale = a.unsure and now() >= a.until
        a.unsure, a.granted = False, True
        if stale:
            self._look_at(a, now())  # which reports the loss instead
        a.reply(None)

    def _extend(self, a: Asked, m: dict[str, Any]) -> None:
        """Takes in a message that says how long a lease is valid. One without a TTL lives until it is released."""
        a.final = a.final or m["type"] in ("expiring", "revoked")
        a.expect_renewal()
        forever = m["type"] == "granted" and "ttl_ms" not in m
        a.end = math.inf if forever else (m["clock_ms"] + m.get("validity_ms", 0)) / 1000
        self._connected = max(self._connected, self._clock.when(m["clock_ms"] / 1000))  # it was sent then, or later
        self._trust(a)

    def _revoke(self, a: Asked, m: dict[str, Any]) -> None:
        """Tells the program to stop. The lease stays until the program releases it, since the work still runs."""
        self._extend(a, m)
        a.until = min(a.until, self._clock.when(a.end))
        self._signal(a, LostError("revoked", m.get("detail", "")))
        if not a.granted:
            self._give_back(a)

    def _trust(self, a: Asked) -> None:
        """Takes in what is known by now: the end of the validity, and until when the server was connected. If it sees the connection
        break, the lease ends after the grace."""
        grace = min(a.grant.get("ttl_ms", math.inf) / 1000, GRACE_MAX) * 0.95 - 0.25  # for the drift of clocks, as in a validity
        a.until = max(a.until, min(self._clock.when(a.end), self._connected + grace))

    def _ping(self) -> None:
        if not self._pinged:
            self._pinged = now()
            self._next_ping = self._pinged + PING_EVERY
            self._send("ping", "ping")

    def _pong(self, m: dict[str, Any]) -> None:
        if "clock_ms" in m:  # a leader is known
            self._clock.learn(self._pinged, (m["clock_ms"] + 1) / 1000)
        self._connected, self._pinged = max(self._connected, self._pinged), 0
        for a in list(self._leases.values()):
            self._trust(a)
            if a.unsure and not a.releasing:
                self._deliver(a)

    def _refused(self, a: Asked, problem: Problem) -> None:
        """Takes in that a request failed. Temporary failures are tried again."""
        may_wait = a.granted or now() < a.deadline
        if problem.fields.get("field") == "place" and a.message.pop("place", ""):
            self._resume(a)  # the cluster has lost everything, and its secret too
        elif problem.kind in TRY_ELSEWHERE and len(self._servers) > 1 and (may_wait or a.failures < len(self._servers) - 1):
            self._drop(problem)
        elif problem.kind in ("bad_request", "upgrade_required") and a.releasing and a.settlement:
            log.warning("permitd: %s; releasing %s without settle and backoff", problem, a.semaphore)
            a.settlement = {}
            self._release(a)
        elif problem.temporary and may_wait or a.granted and problem.status >= 500:
            a.again = now() + random.uniform(0.5, 1.5)
            self._log_retry(problem)
            if not a.granted:
                a.tell(Waiting(error=problem))
        elif a.granted:
            reason = "expired" if problem.kind == "unknown_lease" else problem.kind.removeprefix("lease_")
            self._lose(a, reason, problem.fields.get("reason", ""))
        else:
            a.reply(problem)
            self._forget(a)

    def _lose(self, a: Asked, reason: str, detail: str) -> None:
        """Ends a lease that is not held any more."""
        self._signal(a, LostError(reason, detail))
        self._forget(a)

    def _signal(self, a: Asked, lost: LostError) -> None:
        """Tells the program of a loss, once."""
        if not a.lost:
            a.lost = lost
            a.reply(lost)
            a.on_lost()

    def _forget(self, a: Asked) -> None:
        """Drops a request that the server has nothing to do with any more."""
        self._asked.pop(a.ref, None)
        self._leases.pop(a.grant.get("id", ""), None)
        a.reply(closed_error())  # unless there was another answer
        a.done.set()

    async def _look(self) -> None:
        """Does what is due by the clock, again and again: timers stand still while the machine is suspended."""
        while True:
            await asyncio.sleep(LOOK_EVERY)
            time = now()
            await asyncio.sleep(READ_TIME)  # if the loop was blocked, renewals from before that time are waiting
            if self._queue:
                self._check_connection(time)
            for a in list(self._asked.values()):
                self._look_at(a, time)

    def _check_connection(self, time: float) -> None:
        if self._pinged and time > max(self._pinged, self._heard) + SILENCE_MAX:
            self._drop(ConnectionError("it is connected but does not answer"))
        elif len(self._servers) > 1 and any(time > a.renewal_due and not a.final for a in self._leases.values()):
            self._drop(ConnectionError("it does not renew leases"))
        elif time >= self._next_ping:
            self._ping()

    def _look_at(self, a: Asked, time: float) -> None:
        if self._queue:
            overdue = not a.releasing and time >= a.deadline + ANSWER_LATE * len(self._servers)
        else:
            overdue = a.failures >= len(self._servers) and time >= a.deadline
        if a.granted and time >= a.until:
            if not a.final:
                self._release(a)  # or the server would go on renewing it
            if a.held_until < a.until:
                self._forget(a)
            else:
                self._lose(a, "expired", "it was not renewed in time")
        elif not a.granted and overdue:
            error = ConnectionError(f"no answer from {self._servers} in time: {self._failed or 'it is connected but does not answer'}")
            error.__cause__ = self._failed
            a.reply(error)
            self._give_back(a)
        elif time >= a.again and self._queue:
            self._resume(a)


_channels: weakref.WeakSet[Channel] = weakref.WeakSet()


def _after_fork() -> None:
    for channel in _channels:
        channel.disown()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def closed_error() -> Exception:
    return RuntimeError("the client is closed")


async def _write(send: Callable[[str], Any], queue: asyncio.Queue[dict[str, Any]]) -> None:
    """Sends what is queued until the connection ends."""
    while True:
        try:
            await send(json.dumps(await queue.get()))
        except ConnectionClosed:
            return  # the reader notices
