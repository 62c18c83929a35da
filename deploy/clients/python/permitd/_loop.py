"""The event loop behind Client: one for each process, in a thread of the operating system, also under gevent."""

import asyncio
import importlib
import os
import select
import selectors
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any


def uses_gevent() -> bool:
    """Whether gevent has turned threads into greenlets. A loop in one of those would seem to run in the program's own thread."""
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def _unpatched(module: str, name: str) -> Any:
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original(module, name)
    return getattr(sys.modules[module], name)  # A finalizer must not import: it may have interrupted another import.


_this_thread = _unpatched("_thread", "_local")()


def may_wait() -> bool:
    """Whether the caller may wait for the loop. The loop waits for the library's threads, and stops when Python exits."""
    return not (hasattr(_this_thread, "is_of_library") or sys.is_finalizing())


def _start_daemon(work: Callable[[], None], name: str = "") -> None:
    """Starts a thread of the library. The loop must not pass a name: Thread.start waits for the new thread, in which a
    finalizer may already be waiting for the loop."""

    def run() -> None:
        _this_thread.is_of_library = True
        work()

    if name and not uses_gevent():
        threading.Thread(target=run, name=name, daemon=True).start()
    else:
        _unpatched("_thread", "start_new_thread")(run, ())


def _selector() -> selectors.BaseSelector:
    """Not epoll: a forked child shares its state, and could unregister the parent's sockets."""
    if not (hasattr(selectors, "PollSelector") and hasattr(select, "poll")):
        return selectors.SelectSelector()

    class NativePollSelector(selectors.PollSelector):
        _selector_cls = _unpatched("select", "poll")  # gevent's works only in the thread that made it

    return NativePollSelector() if uses_gevent() else selectors.PollSelector()


class BackgroundLoop(asyncio.SelectorEventLoop):
    """An event loop that is safe beside forks and never delays the exit of the program."""

    def __init__(self) -> None:
        super().__init__(_selector())
        self._pid = os.getpid()
        self._ident = 0

    def run_forever(self) -> None:
        self._ident = _unpatched("_thread", "get_ident")()
        while True:
            try:
                return super().run_forever()
            except (SystemExit, KeyboardInterrupt) as error:
                # asyncio lets these two errors of a callback stop the loop, on which all leases depend.
                self.call_exception_handler({"message": "permitd: a callback failed", "exception": error})

    def is_current(self) -> bool:
        """Whether the caller runs in this loop's thread."""
        return bool(self._ident == _unpatched("_thread", "get_ident")())

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self._pid == os.getpid():  # a child would report the parent's tasks as unfinished
            super().call_exception_handler(context)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        """Resolves a name in a daemon thread. The default executor's threads are joined at exit, and are greenlets under gevent."""
        result: Future[Any] = Future()
        result.set_running_or_notify_cancel()

        def resolve() -> None:
            try:
                self.call_soon_threadsafe(result.set_result, _unpatched("socket", "getaddrinfo")(host, port, **options))
            except (OSError, ValueError) as error:
                self.call_soon_threadsafe(result.set_exception, error)

        _start_daemon(resolve)
        return await asyncio.wrap_future(result)


_loops: dict[int, BackgroundLoop] = {}  # by process id. No lock guards it: a fork could copy that while it is held


def background_loop() -> BackgroundLoop:
    """The loop of this process, started at the first call."""
    pid = os.getpid()
    if pid not in _loops:
        loop = BackgroundLoop()
        if _loops.setdefault(pid, loop) is loop:
            _start_daemon(loop.run_forever, name="permitd")
        else:
            loop.close()
    return _loops[pid]


class GeventResult:
    """Hands one result from the loop's thread to a greenlet, and lets other greenlets run meanwhile."""

    def __init__(self) -> None:
        self._error: BaseException | None = None
        self._ready = importlib.import_module("gevent.event").Event()
        self._wakeup = sys.modules["gevent"].get_hub().loop.async_()  # unlike gevent's queues, safe across threads
        self._wakeup.start(self._ready.set)

    def put(self, error: BaseException | None) -> None:
        self._error = error
        self._wakeup.send()

    def get(self) -> BaseException | None:
        try:
            self._ready.wait()
        finally:
            self._wakeup.stop()
        return self._error
