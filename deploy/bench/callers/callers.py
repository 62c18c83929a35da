"""The application of main.go, with the Python library."""

import asyncio
import contextlib
import itertools
import sys
import time

import permitd


async def main(url: str, count: int, limit: int, work: int, wait: int, timeout: int) -> None:
    clients = [permitd.AsyncClient(url) for _ in range(count)]
    turns = itertools.cycle(clients)
    calls: set[asyncio.Task[None]] = set()
    grants = 0

    async def call(client: permitd.AsyncClient) -> None:
        nonlocal grants
        # The RuntimeError is that of a closed client.
        with contextlib.suppress(permitd.Problem, permitd.LostError, ConnectionError, TimeoutError, RuntimeError):
            async with client.acquire("work", limit=limit, wait=wait / 1000, timeout=timeout / 1000 or None):
                grants += 1
                await asyncio.sleep(work / 1000)

    while line := await asyncio.to_thread(sys.stdin.readline):
        per_second, millis = map(int, line.split())
        began = time.monotonic()
        done = elapsed = 0
        while elapsed < millis:
            await asyncio.sleep(0.002)
            elapsed = min(int((time.monotonic() - began) * 1000), millis)
            due = per_second * elapsed // 1000
            for _ in range(due - done):
                task = asyncio.create_task(call(next(turns)))
                calls.add(task)
                task.add_done_callback(calls.discard)
            done = due
        print(grants, flush=True)
        grants = 0
    await asyncio.gather(*(client.close() for client in clients))


asyncio.run(main(sys.argv[1], *map(int, sys.argv[2:])))
