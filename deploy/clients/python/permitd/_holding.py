"""What holding returns: a decorator, and a context manager that acquires anew for each `with` block.

Say `gpu = client.holding("gpu")` is shared, and two generators are each inside `with gpu:`. When one block ends,
__exit__ must release that block's lease. But Python does not tell __exit__ which block ends. Neither does the thread,
because generators interleave, change threads, and are closed by the garbage collector.

What does identify a block is the order in which `with` and ExitStack work:

1. They look up gpu.__exit__, and keep it. Each lookup returns a new function, which is bound to an empty _Cell.
2. They call __enter__. It claims the cell of this thread's last lookup, and puts its lease there.
3. They call the function from step 1, which finds the lease in its cell.

A program that calls __enter__ and __exit__ itself skips step 1. Its calls are paired by thread or task instead.

A subclass or a mock may replace acquire. So a lease here is whatever context manager acquire has returned.
"""

import functools
import inspect
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import AsyncGeneratorType, CoroutineType, GeneratorType, TracebackType
from typing import Any, cast

from ._blocks import current_owner
from ._lease import AsyncLease, Lease

# _last_lookup.cell is a weak reference to the cell that this thread has made last, until __enter__ claims it.
_last_lookup = threading.local()


class _Cell:
    """Carries the lease of one block from its __enter__ to its __exit__."""

    def __init__(self, looked_up_on: object) -> None:
        # looked_up_on is the holding, or None if __exit__ was looked up on the class, as ExitStack does.
        self.looked_up_on = looked_up_on
        self.has_exited = False
        self.lease: Any = None


def _claim_cell(looked_up_on: object) -> _Cell | None:
    """Returns the cell of the block that begins, or None if the program calls __enter__ itself."""
    reference: weakref.ref[_Cell] | None = vars(_last_lookup).pop("cell", None)
    cell = reference() if reference else None
    # The cell may be left over from an earlier block, whose exit still runs or was kept by ExitStack.push.
    if cell is None or cell.has_exited or cell.looked_up_on is not looked_up_on:
        return None
    return cell


class _CellMethod:
    """A descriptor for the methods that enter and exit a block. It passes them the block's cell as an argument."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, holding: object, _class: type | None = None) -> Callable[..., Any]:
        is_exit = self._method.__name__ in ("__exit__", "__aexit__")
        # ExitStack looks on the instance, through inspect. That must count as on the class, or a direct
        # call of __enter__ would claim the cell of an earlier push, and the two blocks would swap leases.
        looked_up_on = None if sys._getframe(1).f_globals is vars(inspect) else holding
        method = self._exit_with_new_cell(looked_up_on) if is_exit else self._enter_with_last_cell(looked_up_on)
        # As with any method, only a lookup on an instance binds self.
        return method if holding is None else functools.partial(method, holding)

    def _exit_with_new_cell(self, looked_up_on: object) -> Callable[..., Any]:
        cell = _Cell(looked_up_on)
        _last_lookup.cell = weakref.ref(cell)
        return functools.partial(self._method, cell=cell)

    def _enter_with_last_cell(self, looked_up_on: object) -> Callable[..., Any]:
        # The cell is claimed only at the call, because __enter__ may be looked up before __exit__.
        def enter(holding: object) -> Any:
            return self._method(holding, cell=_claim_cell(looked_up_on))

        return enter


def _with_cell[T](method: T) -> T:
    """Makes a method a _CellMethod, and keeps its signature for type checkers."""
    return cast(T, _CellMethod(cast(Callable[..., Any], method)))


class _Leases[L]:
    """Keeps the lease of each open block of one holding."""

    def __init__(self) -> None:
        # _without_cell has a pair of thread or task and lease for each direct call of __enter__, oldest first.
        self._without_cell: list[tuple[object, L]] = []

    def put(self, cell: _Cell | None, lease: L) -> None:
        if cell:
            cell.lease = lease
        else:
            self._without_cell.append((current_owner(), lease))

    def take(self, cell: _Cell | None) -> L:
        """Removes and returns the lease of the block that ends. Raises RuntimeError if that block is ambiguous."""
        if cell:
            cell.has_exited = True
            lease = cell.lease
            cell.lease = None
            if lease:
                return cast(L, lease)
        return self._take_without_cell()

    def _take_without_cell(self) -> L:
        """Takes the newest lease of this thread or task, or else the only lease that there is."""
        entries = self._without_cell.copy()  # Other threads may change the list.
        own = [(owner, lease) for owner, lease in entries if owner is current_owner()]
        if not own and len(entries) != 1:
            raise RuntimeError("cannot tell which block of holding() ends: use `with`, or acquire() and release()")
        owner, lease = (own or entries)[-1]
        self._without_cell.remove((owner, lease))
        return lease


def _check_decorated(function: Callable[..., object], is_async: bool) -> None:
    """Refuses a function that would return before its work is done."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError("holding cannot decorate a generator: put a with block around the code that reads it")
    if inspect.iscoroutinefunction(function) != is_async:
        raise TypeError("use AsyncClient.holding for an async def, and Client.holding for a plain function")


def _finished[T](result: T) -> T:
    """Returns the result of a decorated function, or raises TypeError if its code would only run after the release.
    Another decorator, such as contextmanager, can hide a generator or an async def from _check_decorated."""
    # Unlike isinstance, type does not evaluate a lazy object such as Django's.
    is_manager = issubclass(type(result), AbstractContextManager | AbstractAsyncContextManager)
    work = inspect.getattr_static(result, "gen", None) if is_manager else result
    if type(work) not in (GeneratorType, AsyncGeneratorType, CoroutineType):
        return result
    if isinstance(work, GeneratorType | CoroutineType):
        work.close()
    raise TypeError(
        "holding cannot decorate a function that returns a generator, a coroutine or a @contextmanager, whose code "
        "would run after the release: put a with block around that code, or return a list"
    )


def _abandon(lease: Any) -> None:
    """Makes sure of the release after a signal handler has raised. What a subclass returns may lack the method."""
    if hasattr(lease, "_abandon"):
        lease._abandon()


class Holding:
    """Runs each `with` block, and each call of a function that it decorates, under a new lease. Any number of threads
    may use it at once, also nested. It raises what Client.acquire and Lease.release raise."""

    def __init__(self, acquire: Callable[[], Lease]) -> None:
        self._acquire = acquire
        self._leases: _Leases[Lease] = _Leases()

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Decorates a function. Raises TypeError for a generator or an async def, or at the call if it is wrapped."""
        _check_decorated(function, is_async=False)

        @functools.wraps(function)
        def hold(*args: P.args, **kwargs: P.kwargs) -> T:
            with self._acquire():
                return _finished(function(*args, **kwargs))

        return hold

    @_with_cell
    def __enter__(self, *, cell: _Cell | None = None) -> Lease:
        lease = self._acquire()
        try:
            entered = lease.__enter__()
            self._leases.put(cell, lease)
        except BaseException:
            _abandon(lease)
            raise
        return entered

    @_with_cell
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None,
        *, cell: _Cell | None = None,
    ) -> None:
        lease = cell.lease if cell else None
        try:
            return self._leases.take(cell).__exit__(kind, error, trace)
        except BaseException:
            _abandon(lease)
            raise


class AsyncHolding:
    """Holding for `async with` and async def. Any number of tasks may use it at once, also nested."""

    def __init__(self, acquire: Callable[[], Awaitable[AsyncLease]]) -> None:
        self._acquire = acquire
        self._leases: _Leases[AsyncLease] = _Leases()

    async def _next_lease(self) -> AsyncLease:
        """Calls acquire, which a subclass may have made an @asynccontextmanager or an async def."""
        result = self._acquire()
        return cast(AsyncLease, result) if isinstance(result, AbstractAsyncContextManager) else await result

    def __call__[**P, T](self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorates an async def. Raises TypeError for other functions."""
        _check_decorated(function, is_async=True)

        @functools.wraps(function)
        async def hold(*args: P.args, **kwargs: P.kwargs) -> T:
            async with await self._next_lease():
                return _finished(await function(*args, **kwargs))

        return hold

    @_with_cell
    async def __aenter__(self, *, cell: _Cell | None = None) -> AsyncLease:
        lease = await self._next_lease()
        entered = await lease.__aenter__()
        self._leases.put(cell, lease)
        return entered

    @_with_cell
    def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None,
        *, cell: _Cell | None = None,
    ) -> Coroutine[Any, Any, None]:
        # The lease is chosen at the call, because asyncio.shield would run an async def in another task.
        return self._leases.take(cell).__aexit__(kind, error, trace)
