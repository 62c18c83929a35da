"""What the Python applications have in common. applications_test.go has their contract."""

import asyncio
import ctypes
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import permitd

Order = dict[str, Any]

BUSY_AFTER = 0.05

clients: dict[str, permitd.Client] = {}
async_clients: dict[str, permitd.AsyncClient] = {}


def admit(order: Order) -> None:
    client = clients.setdefault(order["permitd"], permitd.Client(order["permitd"]))
    if "busy_ms" in order:
        threading.Timer(BUSY_AFTER, block_process, [order]).start()
    permitd.Limiter(client, order["limiter"], **order["options"]).admit(order["user"], **order.get("call", {}))


async def admit_async(order: Order) -> None:
    client = async_clients.setdefault(order["permitd"], permitd.AsyncClient(order["permitd"]))
    if "busy_ms" in order:
        asyncio.get_running_loop().call_later(BUSY_AFTER, block_process, order)
    limiter = permitd.AsyncLimiter(client, order["limiter"], **order["options"])
    await limiter.admit(order["user"], **order.get("call", {}))


def block_process(order: Order) -> None:
    """Sleeps without releasing the interpreter's lock, as a long call into a C library does."""
    print("busy", order["limiter"], flush=True)
    ctypes.PyDLL(None).usleep(order["busy_ms"] * 1000)


def close(order: Order) -> None:
    if client := clients.pop(order["permitd"], None):
        client.close()


async def close_async(order: Order) -> None:
    if client := async_clients.pop(order["permitd"], None):
        await client.close()


def answer(order: Order) -> str:
    """Runs any handler but stream."""
    if order["handler"] == "hold":
        list(pieces(order))
    return checked(order["handler"], "ok")


async def answer_async(order: Order) -> str:
    if order["handler"] == "hold":
        async for _ in pieces_async(order):
            pass
    return checked(order["handler"], "ok")


def pieces(order: Order) -> Iterator[str]:
    host, port = order["gate"].split(":")
    with socket.create_connection((host, int(port))) as gate, gate.makefile() as lines:
        for line in lines:
            yield checked(line.strip(), line)


async def pieces_async(order: Order) -> AsyncIterator[str]:
    lines, gate = await asyncio.open_connection(*order["gate"].split(":"))
    try:
        async for line in lines:
            yield checked(line.decode().strip(), line.decode())
    finally:
        gate.close()


def checked(word: str, result: str) -> str:
    """Returns result, unless word is the order to fail."""
    if word == "fail":
        raise RuntimeError("the test has told this handler to fail")
    return result
