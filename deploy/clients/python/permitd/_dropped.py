"""Warns of a lease that the program has dropped while it is still held.

Such a lease is not released, because programs drop a lifelong lock on purpose. There is no finalizer either. The
channel looks at a weak reference at each tick, so nothing runs inside the collector.
"""

import math
import sys
import threading
import weakref

from ._log import warn

# The collector clears weak references before it closes generators, and those may still release their leases.
RELEASE_TIME = 1.0  # seconds

DROPPED = (
    "permitd: the lease of %s that was acquired at %s:%d was garbage-collected without a release, "
    "and is still renewed; release it, or keep a reference to it if you hold it on purpose"
)

Site = tuple[str, int]  # A site is a file and a line. A frame would keep the program's variables alive.

_warned: set[Site] = set()


def calling_site() -> Site:
    """Returns where the program has called the library, also through an ExitStack."""
    frame = sys._getframe(1)
    while frame.f_back and str(frame.f_globals.get("__name__")).startswith((f"{__package__}.", "contextlib")):
        frame = frame.f_back
    return frame.f_code.co_filename, frame.f_lineno


def _is_exiting() -> bool:
    if threading.main_thread().is_alive():  # It is a daemon in a process that a daemon thread has forked.
        return False
    return not any(not thread.daemon and thread.is_alive() for thread in threading.enumerate())


class DropWatch:
    """Watches one lease without keeping it alive."""

    def __init__(self, lease: object, semaphore: str, site: Site) -> None:
        self._lease = weakref.ref(lease)
        self._semaphore = semaphore
        self._site = site
        self._warn_at = math.inf

    def has_warning(self) -> bool:
        """Whether the lease was dropped, and its site has had no warning yet."""
        return self._lease() is None and self._site not in _warned

    def tick(self, time: float) -> None:
        """Logs the warning when it is due, once for each site. Call it only while the lease is held."""
        if not self.has_warning():
            return
        self._warn_at = min(self._warn_at, time + RELEASE_TIME)
        if time >= self._warn_at and not _is_exiting():
            _warned.add(self._site)
            warn(DROPPED, self._semaphore, *self._site)
