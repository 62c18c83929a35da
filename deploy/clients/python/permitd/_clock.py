"""Clocks and durations, in seconds."""

import math
import re
import sys
import time
from collections.abc import Callable
from datetime import timedelta
from functools import partial

Duration = str | float | timedelta
"""A duration: "90s", "1h30m", a timedelta, or seconds."""

JITTER = 0.1  # Two servers' estimates of the leader's clock may differ by so much without counting as a jump.


class Clock:
    """Bounds what the leader's clock shows by now: a message may be read late, and the time in it is then over."""

    def __init__(self) -> None:
        self._ahead = math.inf  # of this machine's clock, at most
        self._at = 0.0  # when that was learned
        self.jumped = False  # The leader's clock has jumped ahead, as when this VM was paused. The next pong clears it.

    def learn(self, sent: float, shown: float) -> None:
        """Takes in what the leader's clock showed some time after sent."""
        ahead, time = shown - sent, now()
        known = self._ahead + (time - self._at) / 1000  # clocks drift apart by a thousandth at most
        if self.is_in_future(shown):
            self.jumped = True
        if ahead <= known or shown - time > known:  # or it is another cluster's
            self._ahead, self._at = ahead, time

    def is_in_future(self, shown: float) -> bool:
        """Whether shown is later than the leader's clock can be by now."""
        return self.when(shown) > now() + JITTER

    def when(self, t: float) -> float:
        """The earliest time on this machine's clock at which the leader's may show t."""
        return t - self._ahead - (now() - self._at) / 1000


def choose_clock() -> Callable[[], float]:
    """A clock that only grows, and counts the time that the machine is suspended, which time.monotonic does not on Linux and macOS."""
    try:
        clock = partial(time.clock_gettime, getattr(time, "CLOCK_MONOTONIC_RAW" if sys.platform == "darwin" else "CLOCK_BOOTTIME"))
        clock()
    except (AttributeError, OSError):  # Windows, and some sandboxes
        return partial(time.monotonic)  # freezegun would replace the bare function in every module.
    return clock


now = choose_clock()


_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}


def seconds(duration: Duration) -> float:
    """Reads "90s" and "1h30m". Numbers are seconds already. False is 0, as in wait=False, but True raises TypeError."""
    if duration is True:
        raise TypeError('True is not a duration; pass one such as "30s", or wait="24h" to block')
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if not isinstance(duration, str) and math.isfinite(duration * 1000):
        return float(duration)
    if not isinstance(duration, str) or not re.fullmatch(r"([\d.]+(ms|s|m|h))+", duration):
        raise ValueError(f'{duration!r} is not a duration such as "90s" or "1h30m"')
    total = sum(float(n) * _UNITS[unit] for n, unit in re.findall(r"([\d.]+)([a-z]+)", duration))
    return min(total, 1e300)  # Hundreds of digits add up to infinity, which could not be sent.


def duration(seconds: float) -> str:
    return f"{math.ceil(seconds * 1000)}ms"
