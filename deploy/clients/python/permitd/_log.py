"""Warnings that cannot hold up renewals, even if a handler blocks, as it does on a full pipe."""

import logging
import os

from ._loop import _start_daemon, _unpatched

WAIT_MAX = 0.1  # seconds
PENDING_MAX = 16

_log = logging.getLogger("permitd")
_pending: set[object] = set()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_pending.clear)  # The threads that write them stay in the parent.


def warn(message: str, *args: object) -> None:
    """Logs in another thread, and waits for it up to WAIT_MAX. Drops the warning while PENDING_MAX are unwritten."""
    if len(_pending) >= PENDING_MAX:
        return
    writing = _unpatched("_thread", "allocate_lock")()
    writing.acquire()
    _pending.add(writing)

    def write() -> None:
        try:
            _log.warning(message, *args)
        finally:
            _pending.discard(writing)
            writing.release()

    try:
        _start_daemon(write)
    except RuntimeError:  # No thread can start while the interpreter exits, or at a limit of processes.
        write()
    writing.acquire(timeout=WAIT_MAX)
