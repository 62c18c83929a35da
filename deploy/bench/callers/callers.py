"""The application of main.go, with the Python library."""

import asyncio
import contextlib
import itertools
import sys
import time
from collections.abc import Coroutine

import permitd

# The RuntimeError is that of a closed client.
FAILURES = (permitd.Problem, permitd.LostError, ConnectionError, TimeoutError, RuntimeError)


class Application:
    def __init__(self, url: str, count: int, limit: int, work: int, wait: int, timeout: int) -> None:
        self.clients = [permitd.AsyncClient(url) for _ in range(count)]
        self.turns = itertools.cycle(self.clients)
        self.limit = limit
        self.work = work / 1000
        self.wait = wait / 1000
        self.timeout = timeout / 1000 or None
        self.tasks: set[asyncio.Task[None]] = set()
        self.grants = 0
        self.failures = 0

    def start(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def arrive(self, per_second: int, millis: int) -> None:
        began = time.monotonic()
        done = elapsed = 0
        while elapsed < millis:
            await asyncio.sleep(0.002)
            elapsed = min(int((time.monotonic() - began) * 1000), millis)
            due = per_second * elapsed // 1000
            for _ in range(due - done):
                self.start(self.call(next(self.turns)))
            done = due

    async def call(self, client: permitd.AsyncClient) -> None:
        granted = False
        with contextlib.suppress(*FAILURES):
            async with client.acquire("work", limit=self.limit, wait=self.wait, timeout=self.timeout):
                granted = True
                self.grants += 1
                await asyncio.sleep(self.work)
        if not granted:
            self.failures += 1

    async def pace(self, callers: int, millis: int) -> None:
        end = time.monotonic() + millis / 1000

        async def caller() -> None:
            while time.monotonic() < end:
                try:
                    await self.clients[0].consume("paced", rate=f"{callers}/s", wait=self.wait, timeout=self.timeout)
                    self.grants += 1
                except FAILURES:
                    self.failures += 1
                await asyncio.sleep(self.work)

        await asyncio.gather(*(caller() for _ in range(callers)))

    async def queue(self, jobs: int, millis: int) -> None:
        async def job() -> None:
            with contextlib.suppress(*FAILURES):
                async with self.clients[0].acquire("jobs", limit=4):
                    block(millis)

        for _ in range(jobs):
            self.start(job())

    async def lag(self, _threads: int, millis: int) -> None:
        async def block_each_round() -> None:
            while True:
                block(millis)
                await asyncio.sleep(0)

        self.start(block_each_round())


def block(millis: int) -> None:
    """Blocks the event loop, as a synchronous call in a coroutine does."""
    time.sleep(millis / 1000)


async def main() -> None:
    app = Application(sys.argv[1], *map(int, sys.argv[2:]))
    orders = {"arrive": app.arrive, "pace": app.pace, "queue": app.queue, "lag": app.lag}
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, count, millis = line.split()
        await orders[verb](int(count), int(millis))
        print(app.grants, app.failures, flush=True)
        app.grants = app.failures = 0
    await asyncio.gather(*(client.close() for client in app.clients))


asyncio.run(main())
