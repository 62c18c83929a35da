"""Measures how fast redis-py's Lock or permitd's AsyncClient acquires and releases, each task on its own lock.

The arguments are a URL, redis:// for redis-py or http:// for permitd, and the number of tasks. Each line of stdin gives
the length of a run in milliseconds. After the run, the program prints the number of pairs (an acquire and its release),
the seconds that they took, and a pair's median time in nanoseconds. deploy/bench/driver does the same in Go.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial

import permitd
import redis.asyncio

Lock = Callable[[str], AbstractAsyncContextManager[object]]


def connect(url: str) -> Lock:
    """Returns a function that makes the lock with a given name."""
    if url.startswith("redis:"):
        return partial(redis.asyncio.Redis.from_url(url).lock, timeout=30)
    return partial(permitd.AsyncClient(url).acquire, limit=1)


async def run_pairs(lock: Lock, name: str, end_ns: int, durations_ns: list[int]) -> None:
    """Acquires and releases one lock until end_ns, and appends the duration of each pair."""
    while (began := time.monotonic_ns()) < end_ns:
        async with lock(name):
            pass
        durations_ns.append(time.monotonic_ns() - began)


async def main(url: str, tasks: int) -> None:
    lock = connect(url)
    while line := await asyncio.to_thread(sys.stdin.readline):
        began = time.monotonic_ns()
        end_ns = began + int(line) * 1_000_000
        durations_ns: list[int] = []
        await asyncio.gather(*(run_pairs(lock, f"bench{i}", end_ns, durations_ns) for i in range(tasks)))
        seconds = (time.monotonic_ns() - began) / 1e9
        print(len(durations_ns), seconds, sorted(durations_ns)[len(durations_ns) // 2], flush=True)


asyncio.run(main(sys.argv[1], int(sys.argv[2])))
