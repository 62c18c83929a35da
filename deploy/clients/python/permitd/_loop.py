"""The event loop that runs the channels of the blocking Client.

Leases need their renewals read while the program's threads are busy. So each process has one loop in a background
thread, to which callers hand their work. Four things make that harder than it sounds:

- gevent replaces threads with greenlets, which run only when the program yields. So this module uses the original
  functions, which _unpatched returns.
- A forked child inherits the loop without its thread. So the child starts a loop of its own.
- The garbage collector can run a finalizer in any thread, and that finalizer may release a lease. If it waited for the
  loop in one of the library's own threads, it would deadlock. may_wait tells whether it may.
- A test may freeze time.monotonic, and with it the timers of asyncio. So the loop has the library's own clock.
"""

import asyncio
import contextlib
import importlib
import os
import select
import selectors
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from queue import SimpleQueue
from types import BuiltinFunctionType
from typing import Any

from ._clock import now

_forks = 0  # This many forks lie between the import of this module and this process.


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def this_process() -> tuple[int, int]:
    """Identifies the process. A child may get the id of a dead ancestor, and a fork in C code is not counted."""
    return os.getpid(), _forks


def uses_gevent() -> bool:
    """Whether gevent has turned threads into greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def _unpatched(module: str, name: str) -> Any:
    """Returns an attribute of a standard module, as it was before gevent patched it."""
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original(module, name)
    # This must not import the module, because a finalizer may have interrupted another import.
    return getattr(sys.modules[module], name)


# _this_thread has the attribute is_of_library in the threads of _start_daemon.
_this_thread = _unpatched("_thread", "_local")()


def may_wait() -> bool:
    """Whether the caller may block until the loop has done something. The library's threads may not, because the loop
    runs in one and waits for the others. Nobody may while Python exits, because the loop has stopped by then."""
    return not (hasattr(_this_thread, "is_of_library") or sys.is_finalizing())


def _start_daemon(work: Callable[[], None], name: str = "") -> None:
    """Runs work in a new thread of the operating system, which does not delay the program's exit.

    Code in the loop must not pass a name. A name needs Thread.start, which waits for the new thread, and a finalizer
    in that thread may already be waiting for the loop."""

    def run() -> None:
        _this_thread.is_of_library = True
        work()

    if name and not uses_gevent():
        threading.Thread(target=run, name=name, daemon=True).start()
    else:
        _unpatched("_thread", "start_new_thread")(run, ())


def _selector() -> selectors.BaseSelector:
    """Returns a selector other than epoll, through which a forked child could unregister the parent's sockets."""
    if not (hasattr(selectors, "PollSelector") and hasattr(select, "poll")):
        return selectors.SelectSelector()

    class NativePollSelector(selectors.PollSelector):
        # gevent's poll works only in the thread that made it.
        _selector_cls = _unpatched("select", "poll")

    return NativePollSelector() if uses_gevent() else selectors.PollSelector()


class BackgroundLoop(asyncio.SelectorEventLoop):
    """An event loop that is safe beside forks and never delays the exit of the program."""

    def __init__(self) -> None:
        super().__init__(_selector())
        self._process = this_process()
        self._unpatched_thread_id = 0

    def time(self) -> float:
        return now()

    def run_forever(self) -> None:
        self._unpatched_thread_id = _unpatched("_thread", "get_ident")()
        while True:
            try:
                super().run_forever()
                return self.close()
            except (SystemExit, KeyboardInterrupt) as error:
                # asyncio lets these two errors of a callback stop the loop, on which all leases depend.
                self.call_exception_handler({"message": "permitd: a callback failed", "exception": error})

    def is_current(self) -> bool:
        """Whether the caller runs in this loop's thread."""
        return bool(self._unpatched_thread_id == _unpatched("_thread", "get_ident")())

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        # A forked child would report the parent's tasks as unfinished when it collects them.
        if self._process == this_process():
            super().call_exception_handler(context)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        """Resolves a name in a daemon thread. asyncio would use its default executor, whose threads delay the exit of
        the program, and are greenlets under gevent."""
        result: Future[Any] = Future()
        # A running future cannot be cancelled, so it still accepts its result after the dial was given up.
        result.set_running_or_notify_cancel()

        def resolve() -> None:
            try:
                addresses = _unpatched("socket", "getaddrinfo")(host, port, **options)
                self.call_soon_threadsafe(result.set_result, addresses)
            except (OSError, ValueError) as error:
                self.call_soon_threadsafe(result.set_exception, error)

        _start_daemon(resolve)
        return await asyncio.wrap_future(result)


# _loops has the loops by process. It has no lock, because a fork could copy a lock while that is held.
_loops: dict[tuple[int, int], BackgroundLoop] = {}


def background_loop() -> BackgroundLoop:
    """Returns the loop of this process, and starts it if necessary. Raises RuntimeError if no thread can start."""
    process = this_process()
    if process not in _loops:
        loop = BackgroundLoop()
        try:
            _start_daemon(loop.run_forever, name="permitd")
            # Only a loop with a thread is shared. If several threads get here at once, this picks one of their loops.
            _loops.setdefault(process, loop)
        finally:
            if _loops.get(process) is not loop:
                loop.call_soon_threadsafe(loop.stop)
    return _loops[process]


def run_and_wait(work: Coroutine[Any, Any, None]) -> None:
    """Waits until the background loop has done the work, which goes on after ^C. The locks of concurrent.futures would
    not survive that."""
    loop = background_loop()
    if loop.is_current():
        work.close()
        raise RuntimeError("on_waiting must not call the client: it would wait for itself")
    ended: SimpleQueue[BaseException | None] | GeventResult = GeventResult() if uses_gevent() else SimpleQueue()

    def begin() -> None:
        loop.create_task(work).add_done_callback(lambda task: ended.put(task.exception()))

    loop.call_soon_threadsafe(begin)
    if error := ended.get():
        try:
            raise error
        finally:
            del error  # The traceback refers to this frame, and only the collector would free that cycle.


def run_and_wait_if_possible(work: Coroutine[Any, Any, None]) -> None:
    """Has the background loop do the work, and waits for it where that is possible. The collector runs finalizers in
    any thread."""
    if may_wait():
        run_and_wait(work)
    elif sys.is_finalizing():
        work.close()
    else:
        asyncio.run_coroutine_threadsafe(work, background_loop())


def run_briefly(work: Callable[[], Coroutine[Any, Any, None]], timeout: float) -> None:
    """Runs work in the background loop, and blocks the whole thread until it is done, or for timeout seconds."""
    if not may_wait():
        return
    loop = background_loop()
    running = _unpatched("_thread", "allocate_lock")()
    running.acquire()

    def begin() -> None:
        task = loop.create_task(work())
        task.add_done_callback(lambda _: running.release())
        loop.call_later(timeout, task.cancel)

    loop.call_soon_threadsafe(begin)
    running.acquire(timeout=timeout)


def call_later(delay: float, callback: Callable[..., None], *args: object) -> asyncio.Handle:
    """Is call_later of the running loop. While a test has replaced its clock, the background loop keeps time."""
    loop = asyncio.get_running_loop()
    if isinstance(time.monotonic, BuiltinFunctionType) or isinstance(loop, BackgroundLoop):
        return loop.call_later(delay, callback, *args)
    handle = asyncio.Handle(callback, args, loop)

    def run() -> None:
        if not handle.cancelled():
            callback(*args)

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(run)

    background_loop().call_soon_threadsafe(background_loop().call_later, delay, wake)
    return handle


async def sleep(delay: float) -> None:
    """Is asyncio.sleep with the timer of call_later."""
    over = asyncio.Event()
    timer = call_later(delay, over.set)
    try:
        await over.wait()
    finally:
        timer.cancel()


class GeventResult:
    """Hands one result from the loop's thread to a greenlet, and lets other greenlets run meanwhile."""

    def __init__(self) -> None:
        self._error: BaseException | None = None
        self._ready = importlib.import_module("gevent.event").Event()
        # Unlike gevent's events and queues, an async watcher may be signalled from another thread.
        self._wakeup = sys.modules["gevent"].get_hub().loop.async_()
        self._wakeup.start(self._ready.set)

    def put(self, error: BaseException | None) -> None:
        """Wakes the greenlet. error is None if the work has succeeded."""
        self._error = error
        self._wakeup.send()

    def get(self) -> BaseException | None:
        """Waits for put, and returns its error."""
        try:
            self._ready.wait()
        finally:
            self._wakeup.stop()
        return self._error
