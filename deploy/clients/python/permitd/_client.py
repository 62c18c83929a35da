import asyncio
import contextlib
import functools
import math
import operator
import ssl
import sys
import weakref
from collections.abc import Callable, Coroutine, Generator, Mapping
from queue import SimpleQueue
from types import TracebackType
from typing import Any, TypeVar

from ._blocks import Block, current_worker, note_nesting, reuse_error
from ._channel import Channel, closed_error
from ._clock import Duration, duration, seconds
from ._dropped import DropWatch, Site, calling_site
from ._holding import AsyncHolding, Holding
from ._loop import GeventResult, background_loop, may_wait, this_process, uses_gevent
from ._request import Asked, Balance, Consumed, ConsumeRequest, LostError, Permits, Request, ask, balances, checked
from ._servers import Servers

if sys.version_info >= (3, 11):
    from typing import Self, Unpack
else:
    from typing_extensions import Self, Unpack

AMOUNT_MAX = 2**53  # of a budget

T = TypeVar("T")
Channels = dict[tuple[object, asyncio.AbstractEventLoop, Servers], Channel]  # by process, event loop and servers


class _Held:
    """What both kinds of leases have."""

    def __init__(self, channel: Channel, asked: Asked) -> None:
        self._channel = channel
        self._asked = asked
        self._block = Block(asked, channel.scope)
        asked.drop_watch = DropWatch(self, asked.semaphore, asked.site)
        grant = asked.grant
        self.id: str = grant["id"]
        self.permits = [
            Permits(p["semaphore"], p["requested"], p["weight"], p["slots"], p.get("slot_names", []), p.get("cost", {}))
            for p in grant["permits"]
        ]
        named = next(p for p in self.permits if p.semaphore == asked.semaphore)
        self.slots = named.slots  # the numbers of its permits, from 0
        self.slot_names = named.slot_names  # their names, if the semaphore names its slots
        self.cost = named.cost  # what was charged, by budget
        self.fence: int = grant["fence"]  # larger than that of every earlier grant: a fencing token
        self.holder: str = grant["holder"]
        self.over_limit: bool = grant.get("over_limit", False)  # a semaphore that only observes would have held it back

    @property
    def budgets(self) -> dict[str, Balance]:
        """What remained of each budget after the grant."""
        return balances(self._asked.grant)

    @property
    def lost(self) -> LostError | None:
        """Why the lease ended without release, if it did."""
        return self._asked.lost

    def validity(self) -> float:
        """For how many seconds the lease can still be trusted without a renewal. 0: it is over."""
        return self._asked.validity()

    def check(self) -> None:
        """Raises LostError if the lease cannot be trusted any more. Call it between the steps of long work."""
        if not self.validity():
            raise self.lost or LostError("released" if self._asked.releasing else "expired")

    def settle(self, /, **used: int) -> None:
        """Notes what the work really used, by budget: whole numbers from 0 to 2**53. The release refunds or charges the difference
        from the cost, so a call after it raises RuntimeError. The last amount for each budget counts."""
        if any(isinstance(amount, bool) for amount in used.values()):
            raise TypeError("settle takes whole numbers, not True or False")
        used = {name: operator.index(amount) for name, amount in used.items()}
        for name, amount in used.items():
            if not 0 <= amount <= AMOUNT_MAX:
                raise ValueError(f"{name} must be between 0 and 2**53, not {amount}")
        self._note(used=self._asked.settlement.get("used", {}) | used)

    def backoff(self, pause: Duration) -> None:
        """Notes that the semaphore should grant nothing for so long after the release, up to its backoff_max: after a 429, say."""
        if seconds(pause) < 0:
            raise ValueError(f"a backoff must not be negative: {pause!r}")
        self._note(backoff=duration(seconds(pause)))

    def mark_unfinished(self) -> None:
        """Notes that the work has failed, as an exception in the lease's block does. After the release, another call with
        the same key then gets a new lease instead of lease_released."""
        if not self._asked.releasing:
            self._asked.unfinished = True

    def _note(self, **fields: object) -> None:
        # A limiter releases through the channel, which leaves the block alone. The program cannot foresee that, or a loss.
        if self._block.released and not self.lost:
            raise RuntimeError("the lease was released already: call settle and backoff before the release, inside the `with` block")
        self._asked.settlement = checked(self._asked.settlement | fields)  # replaced whole: another thread may be sending it

    def _abandon(self) -> None:
        """Makes sure of the release when entering or leaving the block has raised, as a signal handler can anywhere."""
        self._block.released = True
        self._asked.on_lost = None
        self._channel.release_soon(self._asked)


class AsyncLease(_Held):
    """A grant that is kept alive until it is released. If it is lost, `async with` cancels its block, and raises LostError."""

    def __init__(self, channel: Channel, asked: Asked) -> None:
        super().__init__(channel, asked)
        self._interrupted = False

    async def release(self) -> None:
        """Gives the permits back and waits until the server has confirmed it. Raises TimeoutError if that takes more than five seconds,
        and LostError if the lease was lost before: the work was not protected until its end."""
        self._block.released = True
        if self._channel.inherited:
            return
        release, loop = self._channel.release(self._asked), self._channel.loop
        if loop.is_running() and loop is not asyncio.get_running_loop():
            await asyncio.shield(asyncio.wrap_future(asyncio.run_coroutine_threadsafe(release, loop)))
        else:
            await release

    async def __aenter__(self) -> Self:
        try:
            self._block.enter()
            task = asyncio.current_task()
        except BaseException:
            if self._block.claim():
                self.mark_unfinished()
                self._abandon()
            raise
        assert task is not None
        self._task = self._asked.task = task
        if sys.version_info >= (3, 11):
            self._asked.cancels_before = task.cancelling()
        if self.lost:
            await self.release()  # which raises it; a revoked lease still has its permits
        self._asked.on_lost = self._interrupt
        return self

    def _interrupt(self) -> None:
        self._interrupted = True
        self._task.cancel()

    def _undo_interrupt(self) -> bool:
        """Returns whether nobody else has cancelled the block."""
        if sys.version_info >= (3, 11):
            return self._task.uncancel() <= self._asked.cancels_before
        else:
            return True  # there is no way to tell

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._asked.on_lost = None
        if kind:
            self.mark_unfinished()
        if self._interrupted and self._undo_interrupt() and kind is asyncio.CancelledError:
            error = None
        try:
            await self.release()
        except BaseException as failure:
            self._abandon()
            if error is None or not isinstance(failure, LostError | TimeoutError):
                raise


class _Acquiring(Coroutine[Any, Any, AsyncLease]):
    """A coroutine, for await and create_task, that also works with `async with`."""

    def __init__(self, acquire: Coroutine[Any, Any, AsyncLease]) -> None:
        self._acquire = acquire
        self._entered = False

    def __await__(self) -> Generator[Any, None, AsyncLease]:
        return self._acquire.__await__()

    def send(self, value: Any, /) -> Any:
        return self._acquire.send(value)

    def throw(self, *error: Any) -> Any:
        return self._acquire.throw(*error)

    def close(self) -> None:
        self._acquire.close()

    async def __aenter__(self) -> AsyncLease:
        if self._entered:
            raise reuse_error("this call of acquire was entered before")
        self._entered = True
        self._lease = await self._acquire
        return await self._lease.__aenter__()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._lease.__aexit__(kind, error, trace)


def _retire(channels: Channels) -> None:
    """Has the connections of a client that was collected closed, once their leases have ended."""
    for (_, loop, _), channel in channels.items():
        if not channel.inherited:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(channel.retire)


def _consumed(answer: dict[str, Any]) -> Consumed:
    return Consumed(answer.get("cost") or {}, balances(answer), answer.get("repeated", False), answer.get("over_limit", False))


def _call_acquire(client: "Client | AsyncClient", semaphore: str, request: Request) -> Any:
    """Looks acquire up at each call, since a test may have patched it. A lambda would keep a holding from being pickled."""
    return client.acquire(semaphore, **request)


class _BaseClient:
    """What both kinds of clients have."""

    def __init__(
        self, url: str | None = None, *, token: str | None = None, ssl: ssl.SSLContext | None = None, headers: Mapping[str, str] | None = None
    ) -> None:
        """url is a server, or several with commas between. Without it, PERMITD_URL counts (default: http://127.0.0.1:7707), and so do
        PERMITD_TOKEN_FILE, PERMITD_TOKEN, PERMITD_HEADERS and PERMITD_CA. headers are for a sign-in proxy, and are kept as secret as
        the token. Raises ValueError for a malformed URL, token or header, OSError for a bad file."""
        self._servers = Servers(url, token, ssl, headers)
        self._closed = False
        self._idle_max = math.inf
        self._reset_channels()

    def _reset_channels(self) -> None:
        self._channels: Channels = {}
        weakref.finalize(self, _retire, self._channels).atexit = False

    def __getstate__(self) -> dict[str, Any]:
        """A copy has the servers and the token, but no connection or lease. A client that was given ssl cannot be pickled."""
        return self.__dict__ | {"_channels": None, "_servers": self._servers.in_effect()}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state)
        self._idle_max = 1.0  # Dask makes a copy for each task, and keeps it as long as the task's result.
        self._reset_channels()

    def _channel(self, loop: asyncio.AbstractEventLoop) -> Channel:
        """The channel of this process and event loop. A connection cannot be shared beyond them."""
        servers = self._servers.in_effect()
        key = this_process(), loop, servers
        if key not in self._channels:
            for old in list(self._channels):
                if old[1].is_closed():
                    self._channels.pop(old, None)
            self._channels.setdefault(key, Channel(servers, loop, self._idle_max))
        return self._channels[key]

    def _ask(self, type: str, semaphore: str, request: Request) -> Asked:
        if self._closed:
            raise closed_error()
        return ask(type, semaphore, request)


class AsyncClient(_BaseClient):
    """A client for asyncio. It keeps one connection for all leases of an event loop."""

    def acquire(self, semaphore: str, **request: Unpack[Request]) -> _Acquiring:
        """Waits for permits of a semaphore: `async with client.acquire("gpu") as lease`, or `lease = await client.acquire("gpu")`.

        Raises Problem (NoPermit when the wait is over), or ConnectionError if the server could not be reached until then.
        Temporary failures are tried again as long as the request may wait."""
        try:
            caller = asyncio.current_task()  # create_task and wait_for run the coroutine in another one
        except RuntimeError:
            caller = None
        return _Acquiring(self._acquire(semaphore, request, caller, calling_site()))

    async def _acquire(self, semaphore: str, request: Request, caller: asyncio.Task[Any] | None, site: Site) -> AsyncLease:
        asked, channel = self._ask("acquire", semaphore, request), self._channel(asyncio.get_running_loop())
        asked.task = caller or asyncio.current_task()
        asked.site = site
        note_nesting(asked, channel.scope)
        await channel.acquire(asked)
        try:
            return AsyncLease(channel, asked)
        except BaseException:
            await channel.release_unused(asked)
            raise

    async def consume(self, semaphore: str, **request: Unpack[ConsumeRequest]) -> Consumed:
        """Charges the budgets of a semaphore without keeping a permit: a rate limit. Like acquire, but wait is 0 by default.

        With peek=True, it only returns the balances. With refill=True, it first fills the buckets that rate names."""
        asked = self._ask("consume", semaphore, request)
        asked.task = asyncio.current_task()
        await self._channel(asyncio.get_running_loop()).acquire(asked)
        return _consumed(asked.grant)

    def holding(self, semaphore: str, **request: Unpack[Request]) -> AsyncHolding:
        """Returns an object that acquires anew for each `async with` block, and for each call of an async def that it decorates."""
        self._ask("acquire", semaphore, request)  # so that a mistake shows at once
        return AsyncHolding(functools.partial(_call_acquire, self, semaphore, request))

    async def close(self) -> None:
        """Ends all waits, signals the loss of all leases, and releases them. Another task's block is cancelled and keeps its permits
        until it has ended; close waits five seconds for that. On Python 3.10, a task that has itself been cancelled cancels no blocks
        when it calls close, so cancel the tasks that hold leases too."""
        self._closed = True
        own = self._channel(asyncio.get_running_loop())
        for channel in list(self._channels.values()):
            channel.closed = True  # before any of them releases a permit that another waits for
        for (_, loop, _), channel in list(self._channels.items()):
            if channel is not own and not channel.inherited:
                with contextlib.suppress(RuntimeError):  # the loop is closed; one that is only stopped acts when it runs again
                    loop.call_soon_threadsafe(channel.close_without_waiting)
        await own.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Lease(_Held):
    """A grant that is kept alive until it is released, at the end of its `with` block for instance."""

    def release(self) -> None:
        """Gives the permits back and waits until the server has confirmed it. Raises TimeoutError if that takes more than five seconds,
        and LostError if the lease was lost before: the work was not protected until its end. A finalizer may call it. If
        that runs in a thread of the library, the release goes on in the background, and raises nothing."""
        self._block.released = True
        if not self._channel.inherited:
            _finish(self._channel.release(self._asked))

    def __enter__(self) -> Self:
        try:
            self._block.enter()
            if self.lost:
                self.release()  # This raises the loss. A revoked lease still has its permits.
        except BaseException:
            if self._block.claim():
                self.mark_unfinished()
                self._abandon()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            if kind:
                self.mark_unfinished()
            self.release()
        except BaseException as failure:
            self._abandon()
            if error is None or not isinstance(failure, LostError | TimeoutError):
                raise


def _wait(work: Coroutine[Any, Any, None]) -> None:
    """Waits until the event loop has done the work, which goes on after ^C. The locks of concurrent.futures would not survive that."""
    loop = background_loop()
    if loop.is_current():
        work.close()
        raise RuntimeError("on_waiting must not call the client: it would wait for itself")
    ended: SimpleQueue[BaseException | None] | GeventResult = GeventResult() if uses_gevent() else SimpleQueue()

    def begin() -> None:
        loop.create_task(work).add_done_callback(lambda task: ended.put(task.exception()))

    loop.call_soon_threadsafe(begin)
    if error := ended.get():
        raise error


def _finish(work: Coroutine[Any, Any, None]) -> None:
    """Has the event loop do the work, and waits for it where that is possible. The collector runs finalizers in any thread."""
    if may_wait():
        _wait(work)
    elif sys.is_finalizing():
        work.close()
    else:
        asyncio.run_coroutine_threadsafe(work, background_loop())


class Client(_BaseClient):
    """A client for any thread or greenlet. It keeps one connection for all leases of a process: a forked child gets its own."""

    def acquire(self, semaphore: str, **request: Unpack[Request]) -> Lease:
        """Waits for permits of a semaphore: `with client.acquire("gpu") as lease`.

        Raises Problem (NoPermit when the wait is over), or ConnectionError if the server could not be reached until then.
        Temporary failures are tried again as long as the request may wait."""
        asked = self._ask("acquire", semaphore, request)
        asked.site = calling_site()
        if asked.has_exclusive_key:
            asked.worker = current_worker()
        note_nesting(asked, self._channel(background_loop()).scope)
        return self._call(asked, lambda channel: Lease(channel, asked))

    def consume(self, semaphore: str, **request: Unpack[ConsumeRequest]) -> Consumed:
        """Charges the budgets of a semaphore without keeping a permit: a rate limit. Like acquire, but wait is 0 by default.

        With peek=True, it only returns the balances. With refill=True, it first fills the buckets that rate names."""
        asked = self._ask("consume", semaphore, request)
        return self._call(asked, lambda _: _consumed(asked.grant))

    def _call(self, asked: Asked, result: Callable[[Channel], T]) -> T:
        channel = self._channel(background_loop())
        asked.note_blocked_caller()
        try:
            _wait(channel.acquire(asked))
            return result(channel)
        except BaseException as error:
            if not (asked.failed and isinstance(error, Exception)):  # such as ^C, even when the permit has just arrived
                with contextlib.suppress(LostError, TimeoutError):
                    _wait(channel.release_unused(asked))
            raise

    def holding(self, semaphore: str, **request: Unpack[Request]) -> Holding:
        """Returns an object that acquires anew for each `with` block, and for each call of a function that it decorates."""
        self._ask("acquire", semaphore, request)  # so that a mistake shows at once
        return Holding(functools.partial(_call_acquire, self, semaphore, request))

    def close(self) -> None:
        """Ends all waits, signals the loss of all leases, releases them and closes the connection. Stop the work first.
        Later calls raise RuntimeError."""
        self._closed = True
        self._channel(background_loop())  # so that a call that is just beginning finds a closed one
        for channel in list(self._channels.values()):
            if not channel.inherited:
                _finish(channel.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
