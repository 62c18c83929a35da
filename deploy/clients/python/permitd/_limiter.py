"""A limit for each user of a web route. All times are in seconds.

admit checks its arguments in the caller's thread. Everything else runs in the event loop of the client's channel:
_decide asks for the user's semaphore, and leaves the headers and the permit with the current Response. A call that
finds no server starts an outage. During an outage no request asks, and a probe looks for the server instead.
"""

import asyncio
import shlex
import sys
from collections.abc import Coroutine, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypedDict, TypeVar, cast
from weakref import WeakKeyDictionary

from ._channel import Channel, closed_error
from ._client import AsyncClient, AsyncLease, Client, Lease, _wait
from ._clock import Duration, now, seconds
from ._log import warn
from ._loop import background_loop, sleep
from ._request import Asked, Problem, Request, ask_like
from ._response import ADD_MIDDLEWARE, Refused, Response, current_response, rate_limit_headers, whole_seconds
from ._user_names import User, check_limiter_name, semaphore_of
from ._watchdog import Call, Watchdog

if sys.version_info >= (3, 11):
    from typing import Unpack
else:
    from typing_extensions import Unpack

# A caller can get its response and send the next request before the release has arrived. So with concurrency, a request
# waits for CONCURRENCY_WAIT by default. A longer wait would let one user occupy all threads of a web server.
CONCURRENCY_WAIT = 0.1
# RETRY_EVERY is the pause after a failed connection, and PROBE_EVERY the pause between probes during an outage.
RETRY_EVERY = 0.1
PROBE_EVERY = 0.25
# LIMITERS_MAX is how many names of limiters are remembered for each client.
LIMITERS_MAX = 1000

NO_LIMIT = 'a limiter takes no limit: use rate="100/m" for requests over time, or concurrency=2 for requests at once'
NO_MIDDLEWARE = (
    "a limiter with concurrency holds its permit until the response has ended, but no response is in progress here: "
    f"call admit in a route, and add the middleware: {ADD_MIDDLEWARE}"
)

LeaseT = TypeVar("LeaseT", Lease, AsyncLease)


class CallOptions(TypedDict, total=False):
    """The options that a single call of admit may override. They mean what they do in acquire."""

    rate: str
    cost: dict[str, int]
    attributes: dict[str, str]
    priority: int
    holder: str
    wait: Duration


@dataclass
class Admission(Generic[LeaseT]):
    """The result of admit."""

    headers: dict[str, str]
    """RateLimit and RateLimit-Policy, if there is a rate. The middleware adds them to the response."""
    lease: LeaseT | None = None
    """The lease, if the limiter has concurrency and permitd is available. The middleware releases it."""


@dataclass
class _SharedState:
    """The state of all limiters with the same client and name, since a handler may make one for each request."""

    settings: object
    watchdogs: WeakKeyDictionary[Channel, Watchdog] = field(default_factory=WeakKeyDictionary)
    # probes has a task for each channel that is in an outage.
    probes: dict[Channel, asyncio.Task[None]] = field(default_factory=dict)
    # local_permits has the running requests of a limiter with fail_open, by semaphore and slot. Threads take a slot
    # with setdefault, because a lock could deadlock in a finalizer or a forked child.
    local_permits: dict[tuple[str, int], object] = field(default_factory=dict)
    warned: set[str] = field(default_factory=set)


_states: WeakKeyDictionary[Client | AsyncClient, dict[str, _SharedState]] = WeakKeyDictionary()


def _shared_state(client: Client | AsyncClient, name: str, settings: object) -> _SharedState:
    """Raises ValueError if the name has other settings already, because each limiter would replace the other's rate."""
    known, new = _states.setdefault(client, {}), _SharedState(settings)
    state = known.setdefault(name, new) if len(known) < LIMITERS_MAX else known.get(name, new)
    if state.settings != settings:
        raise ValueError(f"this client has a limiter {name} with other options; give each limit a name of its own")
    return state


def _check_options(options: Mapping[str, object], taker: str, *further_names: str) -> None:
    """Raises TypeError for an option that would not limit as its author expects."""
    if "limit" in options:
        raise TypeError(NO_LIMIT)
    if unknown := options.keys() - CallOptions.__annotations__:
        names = ", ".join([*CallOptions.__annotations__, *further_names])
        raise TypeError(f"{taker} takes no {min(unknown)}, only {names}")
    if "rate" in options and not (isinstance(options["rate"], str) and options["rate"]):
        raise TypeError(f'rate must be a string such as "100/m", not {options["rate"]!r}')


class _BaseLimiter(Generic[LeaseT]):
    """What both kinds of limiters have."""

    _client_type: type[Client | AsyncClient]
    _lease_type: type[LeaseT]

    def __init__(
        self,
        client: Client | AsyncClient,
        name: str,
        *,
        concurrency: int | None = None,
        fail_open: bool = False,
        unavailable_after: Duration = 5,
        **options: Unpack[CallOptions],
    ) -> None:
        """Each user gets the semaphore name/user. A template for name/* overrides only what it sets.

        rate               How often each user may call, such as "5/m", "10/h,burst=2" or the list "10/s;1000/day".
        concurrency        How many responses each user may have in progress, streams included. It needs the middleware.
        wait               How long a request waits in its user's queue. Default: 0, or 100 ms with concurrency.
        unavailable_after  How long a request tries to reach a server. Requests then get 503 immediately, until a
                           server answers again. Default: 5 s.
        fail_open          Whether requests pass instead of getting 503. A failed connection is then not retried. The
                           rate is not enforced in an outage, and each process enforces the concurrency by itself.

        cost, attributes, priority and holder mean what they do in acquire.

        Raises TypeError or ValueError for an invalid option, and if the client has a limiter of this name with other
        options. It does not connect."""
        if not isinstance(client, self._client_type):
            pairs = "a Limiter takes a Client, and an AsyncLimiter an AsyncClient"
            raise TypeError(f"{pairs}; this one got an object of type {type(client).__name__}")
        check_limiter_name(name)
        _check_options(options, "a limiter", "concurrency", "fail_open", "unavailable_after")
        if concurrency is not None and (type(concurrency) is not int or concurrency < 1):
            raise TypeError(f"concurrency must be a whole number from 1, not {concurrency!r}")
        if not isinstance(fail_open, bool):
            raise TypeError(f"fail_open must be True or False, not {fail_open!r}")
        if seconds(unavailable_after) <= 0:
            raise ValueError(f"unavailable_after must be positive, not {unavailable_after!r}")

        self._client = client
        self._name = name
        self._concurrency = concurrency or 0
        self._fail_open = fail_open
        self._unavailable_after = seconds(unavailable_after)
        wait = seconds(options.get("wait", CONCURRENCY_WAIT if concurrency else 0))
        self._options: dict[str, Any] = {**options, "wait": wait}
        if concurrency:
            self._options |= {"limit": concurrency, "per_user": True}
        # _model is never sent. Calls without overrides copy it, so that its options are checked only once.
        self._model = self._ask(self._options)
        self._state = _shared_state(client, name, (self._options, fail_open, self._unavailable_after))

    def _prepare(self, user: User, overrides: CallOptions) -> tuple[Asked, Response]:
        """Returns the call for a request, and the request's response. Raises for a mistake, also during an outage."""
        model = self._model
        if overrides:
            _check_options(overrides, "admit")
            model = self._ask({**self._options, **overrides})
        if self._client._closed:
            raise closed_error()
        asked = ask_like(model, semaphore_of(self._name, user), model.wait)
        response = current_response.get()
        if response is None or response.has_ended:
            if self._concurrency:
                raise RuntimeError(NO_MIDDLEWARE)
            response = Response()
        return asked, response

    def _ask(self, options: Mapping[str, object]) -> Asked:
        """Raises TypeError or ValueError for an option that cannot be sent."""
        return self._client._ask("acquire" if self._concurrency else "consume", self._name, cast(Request, options))

    async def _decide(self, asked: Asked, response: Response) -> Admission[LeaseT]:
        channel = self._client._channel(asyncio.get_running_loop())
        if channel not in self._state.probes:
            try:
                granted = await self._await_grant(channel, asked, response)
            except ConnectionError as error:
                self._begin_outage(channel, error)
            except Problem as problem:
                if refused := self._refusal_for(problem):
                    raise refused from problem
                raise  # A mistake in the configuration must not look like a limit, nor lift one.
            else:
                return self._accept(channel, granted, response)
        return await self._decide_locally(asked.semaphore, response)

    async def _await_grant(self, channel: Channel, asked: Asked, response: Response) -> Asked:
        """Returns the attempt that was granted. It asks again after a failed connection, and with another limit."""
        watchdogs = self._state.watchdogs
        watchdog = watchdogs.get(channel) or watchdogs.setdefault(channel, Watchdog(self._unavailable_after))
        call = Call(channel, asked, response)
        watchdog.watch(call)
        try:
            while True:
                call.asked = asked
                try:
                    await channel.acquire(asked)
                    return asked
                except ConnectionError:
                    if self._fail_open or watchdog.is_overdue(call) or channel in self._state.probes:
                        raise
                    await sleep(RETRY_EVERY)
                    asked = ask_like(asked, asked.semaphore, asked.deadline - now())
                except Problem as problem:
                    existing = problem.kind == "limit_mismatch" and problem.fields.get("existing")
                    if not existing or asked.message.get("limit") != self._concurrency:
                        raise
                    self._warn_of_old_concurrency(existing)
                    asked = ask_like(asked, asked.semaphore, asked.deadline - now())
                    asked.message["limit"] = existing
        finally:
            watchdog.forget(call)

    def _refusal_for(self, problem: Problem) -> Refused | None:
        """Returns None if the problem is a mistake of the program or of its configuration."""
        if problem.kind == "denied_by_policy":
            return Refused(problem.status)
        if problem.kind != "no_permit" and problem.status not in (429, 503):
            return None
        if problem.kind == "too_many_semaphores":
            self._warn_once("no room", f"refuses new users, and needs a template for '{self._name}/*': {problem}")
        headers = {"Retry-After": str(max(1, whole_seconds(problem.fields.get("retry_after_ms", 0))))}
        if problem.status == 503 or problem.fields.get("cause") == "recovering":  # The user has not called too often.
            return Refused(503, headers)
        return Refused(429, rate_limit_headers(problem.fields) | headers)

    def _accept(self, channel: Channel, asked: Asked, response: Response) -> Admission[LeaseT]:
        """Leaves the headers and the permit of a grant with the response."""
        lease = None
        if self._concurrency:
            if self._fail_open:  # Otherwise an outage would double the user's concurrency.
                self._take_local_permit(asked.semaphore, response)
            response.at_end(lambda: channel.release_soon(asked))
            lease = self._lease_type(channel, asked)
            response.leases.append(lease)
            if max(lease.slots, default=0) >= asked.message["limit"] and not lease.over_limit:
                overridden = "but a template or a declaration overrides it with a higher limit"
                self._warn_once("raised", f"has concurrency={self._concurrency}, {overridden}")
        elif not asked.grant.get("budgets"):
            self._warn_once("no limit", "limits nothing, because it finds no budget and has no concurrency")
        headers = rate_limit_headers(asked.grant)
        response.headers.update(headers)
        return Admission(headers, lease)

    def _begin_outage(self, channel: Channel, error: ConnectionError) -> None:
        probes = self._state.probes
        if channel in probes:
            return
        probes[channel] = channel.loop.create_task(self._probe(channel))
        probes[channel].add_done_callback(lambda _: probes.pop(channel))
        # The text of a plain ConnectionError advises options that a limiter does not have.
        cause = error if isinstance(error, Problem) else error.__cause__ or "no server answers"
        consequence = "fails open" if self._fail_open else "answers 503"
        warn("permitd is unavailable, so the limiter %s %s: %s", self._name, consequence, cause)

    async def _probe(self, channel: Channel) -> None:
        """Asks for a name that no user has, until a server answers. Even a refusal ends the outage."""
        while True:
            try:
                request: Request = {"timeout": self._unavailable_after}
                await channel.acquire(self._client._ask("consume", f"{self._name}/", request))
                break
            except ConnectionError:
                await sleep(PROBE_EVERY)
            except Problem:
                break
            except RuntimeError:  # The client is closed.
                return
        warn("permitd is available again for the limiter %s", self._name)

    async def _decide_locally(self, semaphore: str, response: Response) -> Admission[LeaseT]:
        if not self._fail_open:
            raise Refused(503, {"Retry-After": "1"})
        deadline = now() + CONCURRENCY_WAIT
        while self._concurrency and not self._take_local_permit(semaphore, response):
            if now() >= deadline:
                raise Refused(429, {"Retry-After": "1"})
            await sleep(CONCURRENCY_WAIT / 5)
        return Admission({})

    def _take_local_permit(self, semaphore: str, response: Response) -> bool:
        """Counts a request against its user's concurrency in this process. Returns whether there was room."""
        permits, claim = self._state.local_permits, object()
        slots = ((semaphore, number) for number in range(self._concurrency))
        slot = next((slot for slot in slots if permits.setdefault(slot, claim) is claim), None)
        if slot:
            response.at_end(lambda: permits.pop(slot))
        return slot is not None

    def _warn_of_old_concurrency(self, existing: int) -> None:
        command = ["permitd", "template", "put", f"{self._name}/*", str(self._concurrency)]
        if "rate" in self._options:  # Without it, all users would fill the room for names whose requests name a rate.
            command += ["--rate", self._options["rate"]]
        fact = f"has concurrency={self._concurrency}, but known users keep {existing}"
        self._warn_once("mismatch", f"{fact}; this template changes all users: `{shlex.join(command)}`")

    def _warn_once(self, kind: str, text: str) -> None:
        if kind not in self._state.warned:
            self._state.warned.add(kind)
            warn("permitd: the limiter %s %s", self._name, text)


class AsyncLimiter(_BaseLimiter[AsyncLease]):
    """Limits each user of a web route that is an async def. It takes an AsyncClient.

        searches = permitd.AsyncLimiter(permits, "search", rate="5/m")
        app.add_middleware(permitd.ASGIMiddleware)

        @app.get("/search")
        async def search(user=Depends(current_user)):
            await searches.admit(user.id)
    """

    _client_type = AsyncClient
    _lease_type = AsyncLease

    def admit(self, user: User, **options: Unpack[CallOptions]) -> Coroutine[Any, Any, Admission[AsyncLease]]:
        """Is Limiter.admit for asyncio. If you forget to await it, the middleware turns the response into a 500.

        Under ASGIMiddleware, a request whose caller disconnects leaves the queue."""
        asked, response = self._prepare(user, options)
        response.unawaited += 1

        async def admit() -> Admission[AsyncLease]:
            response.unawaited -= 1
            decision = self._decide(asked, response)
            if response.is_wsgi:  # This event loop ends with the view, but a permit or an outage lasts longer.
                return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(decision, background_loop()))
            return await decision

        return admit()


class Limiter(_BaseLimiter[Lease]):
    """Limits each user of a web route that is a plain def. It takes a Client, and any thread or greenlet may use it.

        searches = permitd.Limiter(permits, "search", rate="5/m")
        permitd.init_flask(app)

        @app.get("/search")
        def search():
            searches.admit(current_user.id)
    """

    _client_type = Client
    _lease_type = Lease

    def admit(self, user: User, **options: Unpack[CallOptions]) -> Admission[Lease]:
        """Lets a request of this user continue, or raises Refused, which the middleware answers.

        user is a nonempty string, a number or a UUID. All IPv6 addresses of one /64 are one user. The options rate,
        cost, attributes, priority, holder and wait override the limiter's. A rate replaces the user's earlier one.

        The result has the attributes headers and lease. lease is None without concurrency, and during an outage. The
        middleware releases the lease. If the lease is lost, the response is cut off before its next piece.

        Any other exception is a mistake, such as a missing user or a wrong token, and fail_open does not hide it."""
        asked, response = self._prepare(user, options)
        asked.note_blocked_caller()
        admissions = []

        async def admit() -> None:
            admissions.append(await self._decide(asked, response))

        _wait(admit())
        return admissions[0]
