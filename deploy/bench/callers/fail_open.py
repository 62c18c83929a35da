"""Prints the CPU time of a request in microseconds, for each number of requests that the arguments name.

So many requests run at once under one name of a limiter with fail_open, while permitd is down."""

import asyncio
import gc
import logging
import socket
import sys
import time
from typing import Any

import permitd

ROUNDS = 5


async def measure(url: str, count: int) -> float:
    """Returns the seconds of CPU that a request takes."""
    may_end = asyncio.Event()
    all_run = asyncio.Event()
    running = 0

    async def route(*_: Any) -> None:
        nonlocal running
        await limiter.admit("all")
        running += 1
        if running == count:
            all_run.set()
        await may_end.wait()

    async with permitd.AsyncClient(url) as client:
        limiter = permitd.AsyncLimiter(client, "work", concurrency=count, fail_open=True)
        app = permitd.ASGIMiddleware(route)
        await limiter.balances("all")  # This call notices the outage.
        queue: asyncio.Queue[Any] = asyncio.Queue()
        began = time.process_time()
        requests = asyncio.gather(*(app({"type": "http"}, queue.get, queue.put) for _ in range(count)))
        await all_run.wait()
        may_end.set()
        await requests
        return (time.process_time() - began) / count


async def main() -> None:
    logging.disable()
    gc.disable()  # Collections get slower with the number of requests, whatever the limiter does.
    with socket.socket() as deaf:  # It does not listen, so it refuses each connection.
        deaf.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{deaf.getsockname()[1]}"
        rounds = [[await measure(url, int(count)) for count in sys.argv[1:]] for _ in range(ROUNDS)]
    print(*(min(times) * 1e6 for times in zip(*rounds, strict=True)))


asyncio.run(main())
