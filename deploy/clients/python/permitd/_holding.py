"""What holding returns: a decorator, and a context manager that acquires anew for each `with` block.

Python does not tell __exit__ which block ends, and neither does the thread: generators interleave, change threads, and
are closed by the collector. But `with` and ExitStack look __exit__ up just before they call __enter__, and keep what
they found until the block ends. So each lookup makes a new __exit__ with a slot, and __enter__ puts its lease there.

A subclass or a mock may replace acquire. So a lease here is whatever context manager acquire has returned.
"""

import functools
import inspect
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, cast

from ._blocks import current_owner

if TYPE_CHECKING:
    from ._client import AsyncLease, Lease

P = ParamSpec("P")
T = TypeVar("T")
L = TypeVar("L")

_latest = threading.local()  # Its attribute slot is a weak reference to the slot of this thread's last lookup.


class _Slot:
    def __init__(self, looked_up_on: object) -> None:
        self.looked_up_on = looked_up_on  # This is the holding, or None for its class.
        self.has_exited = False
        self.lease: Any = None


def _claim_slot(looked_up_on: object) -> _Slot | None:
    """Returns the slot of the block that begins, or None if the program calls __enter__ itself. The last lookup then
    belongs to an earlier block: its exit may still be running, or ExitStack.push may have kept it."""
    ref: weakref.ref[_Slot] | None = vars(_latest).pop("slot", None)
    slot = ref() if ref else None
    return slot if slot and slot.looked_up_on is looked_up_on and not slot.has_exited else None


class _WithSlot:
    """Passes the slot of their block to the methods that enter and exit it."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, holding: object, _class: type | None = None) -> Callable[..., Any]:
        def enter(target: object) -> Any:
            return self._method(target, slot=_claim_slot(holding))

        method: Callable[..., Any] = enter
        if self._method.__name__ in ("__exit__", "__aexit__"):
            slot = _Slot(holding)
            _latest.slot = weakref.ref(slot)
            method = functools.partial(self._method, slot=slot)
        return method if holding is None else functools.partial(method, holding)


def _with_slot(method: T) -> T:
    return cast(T, _WithSlot(cast(Callable[..., Any], method)))


class _Leases(Generic[L]):
    """Keeps the lease of each block. Calls of __enter__ and __exit__ without a slot are paired by thread or task."""

    def __init__(self) -> None:
        self._without_slot: list[tuple[object, L]] = []

    def put(self, slot: _Slot | None, lease: L) -> None:
        if slot:
            slot.lease = lease
        else:
            self._without_slot.append((current_owner(), lease))

    def take(self, slot: _Slot | None) -> L:
        if slot:
            slot.has_exited = True
            lease, slot.lease = slot.lease, None
            if lease:
                return cast(L, lease)
        entries = self._without_slot.copy()
        own = [entry for entry in entries if entry[0] is current_owner()]
        if not own and len(entries) != 1:
            raise RuntimeError("cannot tell which block of holding() ends: use `with`, or acquire() and release()")
        entry = (own or entries)[-1]
        self._without_slot.remove(entry)
        return entry[1]


def _check_decorated(function: Callable[..., object], is_async: bool) -> None:
    """Refuses a function that would return before its work is done."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError("holding cannot decorate a generator: put a with block around the code that reads it")
    if inspect.iscoroutinefunction(function) != is_async:
        raise TypeError("use AsyncClient.holding for an async def, and Client.holding for a plain function")


class Holding:
    """Runs each `with` block, and each call of a function that it decorates, under a new lease. Any number of threads
    may use it at once, also nested. It raises what Client.acquire and Lease.release raise."""

    def __init__(self, acquire: Callable[[], "Lease"]) -> None:
        self._acquire = acquire
        self._leases: _Leases[Lease] = _Leases()

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Decorates a function. Raises TypeError for a generator or an async def."""
        _check_decorated(function, is_async=False)

        @functools.wraps(function)
        def hold(*args: P.args, **kwargs: P.kwargs) -> T:
            with self._acquire():
                return function(*args, **kwargs)

        return hold

    @_with_slot
    def __enter__(self, *, slot: _Slot | None = None) -> "Lease":
        lease = self._acquire()
        entered = lease.__enter__()
        self._leases.put(slot, lease)
        return entered

    @_with_slot
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None,
        *, slot: _Slot | None = None,
    ) -> None:
        return self._leases.take(slot).__exit__(kind, error, trace)


class AsyncHolding:
    """Holding for `async with` and async def. Any number of tasks may use it at once, also nested."""

    def __init__(self, acquire: Callable[[], Awaitable["AsyncLease"]]) -> None:
        self._acquire = acquire
        self._leases: _Leases[AsyncLease] = _Leases()

    async def _next_lease(self) -> "AsyncLease":
        """Calls acquire, which a subclass may have made an @asynccontextmanager or an async def."""
        result = self._acquire()
        return cast("AsyncLease", result) if isinstance(result, AbstractAsyncContextManager) else await result

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorates an async def. Raises TypeError for other functions."""
        _check_decorated(function, is_async=True)

        @functools.wraps(function)
        async def hold(*args: P.args, **kwargs: P.kwargs) -> T:
            async with await self._next_lease():
                return await function(*args, **kwargs)

        return hold

    @_with_slot
    async def __aenter__(self, *, slot: _Slot | None = None) -> "AsyncLease":
        lease = await self._next_lease()
        entered = await lease.__aenter__()
        self._leases.put(slot, lease)
        return entered

    @_with_slot
    def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None,
        *, slot: _Slot | None = None,
    ) -> Coroutine[Any, Any, None]:
        # The lease is chosen at the call, because asyncio.shield would run an async def in another task.
        return self._leases.take(slot).__aexit__(kind, error, trace)
