import asyncio
import contextlib
import operator
import os
import ssl
from collections.abc import Awaitable, Coroutine, Generator
from queue import SimpleQueue
from types import TracebackType
from typing import Any, Self, Unpack

from ._channel import Channel, closed_error
from ._clock import Duration, duration, seconds
from ._loop import GeventResult, background_loop, uses_gevent
from ._request import Asked, LostError, Permits, Request, ask, checked
from ._servers import Servers

AMOUNT_MAX = 2**53  # of a budget


class _Held:
    """What both kinds of leases have."""

    def __init__(self, channel: Channel, asked: Asked) -> None:
        self._channel = channel
        self._asked = asked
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
        from the cost, so call it before. The last amount for each budget counts."""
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

    def _note(self, **fields: object) -> None:
        self._asked.settlement = checked(self._asked.settlement | fields)  # replaced whole: another thread may be sending it


class AsyncLease(_Held):
    """A grant that is kept alive until it is released. If it is lost, `async with` cancels its block, and raises LostError."""

    def __init__(self, channel: Channel, asked: Asked) -> None:
        super().__init__(channel, asked)
        self._interrupted = False

    async def release(self) -> None:
        """Gives the permits back and waits until the server has confirmed it. Raises TimeoutError if that takes more than five seconds,
        and LostError if the lease was lost before: the work was not protected until its end."""
        if not self._channel.inherited:
            await self._channel.release(self._asked)

    async def __aenter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._cancelling = task, task.cancelling()
        if self.lost:
            await self.release()  # which raises it; a revoked lease still has its permits
        self._asked.on_lost = self._interrupt
        return self

    def _interrupt(self) -> None:
        self._interrupted = True
        self._task.cancel()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._asked.on_lost = lambda: None
        if self._interrupted and self._task.uncancel() <= self._cancelling and kind is asyncio.CancelledError:
            error = None  # nobody else has cancelled the block
        try:
            await self.release()
        except (LostError, TimeoutError):
            if error is None:
                raise


class _Acquiring(Awaitable[AsyncLease]):
    """Makes both `await client.acquire(…)` and `async with client.acquire(…)` work."""

    def __init__(self, acquire: Coroutine[Any, Any, AsyncLease]) -> None:
        self._acquire = acquire

    def __await__(self) -> Generator[Any, None, AsyncLease]:
        return self._acquire.__await__()

    async def __aenter__(self) -> AsyncLease:
        self._lease = await self._acquire
        return await self._lease.__aenter__()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._lease.__aexit__(kind, error, trace)


class _BaseClient:
    """What both kinds of clients have."""

    def __init__(self, url: str | None = None, *, token: str | None = None, ssl: ssl.SSLContext | None = None) -> None:
        """url is a server, or several with commas between. Without it, PERMITD_URL counts (default: http://127.0.0.1:7707), and so do
        PERMITD_TOKEN_FILE, PERMITD_TOKEN and PERMITD_CA. Raises ValueError for a malformed URL or token, OSError for a bad file."""
        self._servers = Servers(url, token, ssl)
        self._channels: dict[tuple[int, asyncio.AbstractEventLoop], Channel] = {}
        self._closed = False

    def _channel(self, loop: asyncio.AbstractEventLoop) -> Channel:
        """The channel of this process and event loop. A connection cannot be shared beyond them."""
        key = os.getpid(), loop
        if key not in self._channels:
            for old in list(self._channels):
                if old[1].is_closed():
                    self._channels.pop(old, None)
            self._channels.setdefault(key, Channel(self._servers))
        return self._channels[key]

    def _ask(self, semaphore: str, request: Request) -> Asked:
        if self._closed:
            raise closed_error()
        return ask(semaphore, request)


class AsyncClient(_BaseClient):
    """A client for asyncio. It keeps one connection for all leases of an event loop."""

    def acquire(self, semaphore: str, **request: Unpack[Request]) -> _Acquiring:
        """Waits for permits of a semaphore: `async with client.acquire("gpu") as lease`, or `lease = await client.acquire("gpu")`.

        Raises Problem (of kind no_permit when the wait is over), or ConnectionError if the server could not be reached until then.
        Temporary failures are tried again as long as the request may wait."""
        return _Acquiring(self._acquire(semaphore, request))

    async def _acquire(self, semaphore: str, request: Request) -> AsyncLease:
        asked, channel = self._ask(semaphore, request), self._channel(asyncio.get_running_loop())
        await channel.acquire(asked)
        return AsyncLease(channel, asked)

    async def close(self) -> None:
        """Releases all leases, ends all waits and closes the connection."""
        self._closed = True
        await self._channel(asyncio.get_running_loop()).close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Lease(_Held):
    """A grant that is kept alive until it is released, at the end of its `with` block for instance."""

    def release(self) -> None:
        """Gives the permits back and waits until the server has confirmed it. Raises TimeoutError if that takes more than five seconds,
        and LostError if the lease was lost before: the work was not protected until its end."""
        if not self._channel.inherited:
            _wait(self._channel.release(self._asked))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            self.release()
        except (LostError, TimeoutError):
            if error is None:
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


class Client(_BaseClient):
    """A client for any thread or greenlet. It keeps one connection for all leases of a process: a forked child gets its own."""

    def acquire(self, semaphore: str, **request: Unpack[Request]) -> Lease:
        """Waits for permits of a semaphore: `with client.acquire("gpu") as lease`.

        Raises Problem (of kind no_permit when the wait is over), or ConnectionError if the server could not be reached until then.
        Temporary failures are tried again as long as the request may wait."""
        asked, channel = self._ask(semaphore, request), self._channel(background_loop())
        try:
            _wait(channel.acquire(asked))
            return Lease(channel, asked)
        except BaseException:  # such as ^C, even when the permit has just arrived
            with contextlib.suppress(LostError, TimeoutError):
                _wait(channel.release(asked))
            raise

    def close(self) -> None:
        """Releases all leases, ends all waits and closes the connection."""
        self._closed = True
        _wait(self._channel(background_loop()).close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
