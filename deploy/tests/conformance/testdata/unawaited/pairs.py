"""Takes the only permit of gpu twice, waits for neither release, and exits. The argument says how it runs."""

import asyncio
import multiprocessing
import sys
import threading

import permitd


def blocking() -> None:
    client = permitd.Client()
    for _ in range(2):
        client.acquire("gpu", limit=1, wait=0, ttl="1h").release_nowait()


async def in_task() -> None:
    client = permitd.AsyncClient()
    for _ in range(2):
        lease = await client.acquire("gpu", limit=1, wait=0, ttl="1h")
        lease.release_nowait()


async def in_other_thread() -> None:
    client = permitd.AsyncClient()
    for _ in range(2):
        lease = await client.acquire("gpu", limit=1, wait=0, ttl="1h")
        # The loop gets no turn before the next acquire, as after an asyncio.to_thread that ends quickly.
        thread = threading.Thread(target=lease.release_nowait)
        thread.start()
        thread.join()


match sys.argv[1]:
    case "blocking":
        blocking()
    case "asyncio":
        asyncio.run(in_task())
    case "thread":
        asyncio.run(in_other_thread())
    case "child":
        child = multiprocessing.get_context("fork").Process(target=blocking)
        child.start()
        child.join()
        sys.exit(child.exitcode)
