"""What the Python applications have in common. applications_test.go has their contract."""

import asyncio
import ctypes
import socket
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import permitd

Order = dict[str, Any]

BUSY_AFTER = 0.05
LINGER_EVERY = 0.02

clients: dict[str, permitd.Client] = {}
async_clients: dict[str, permitd.AsyncClient] = {}
latest_admissions: dict[str, permitd.Admission[Any]] = {}


def limiter(order: Order) -> permitd.Limiter:
    client = clients.setdefault(order["permitd"], permitd.Client(order["permitd"]))
    return permitd.Limiter(client, order["limiter"], **order["options"])


def async_limiter(order: Order) -> permitd.AsyncLimiter:
    client = async_clients.setdefault(order["permitd"], permitd.AsyncClient(order["permitd"]))
    return permitd.AsyncLimiter(client, order["limiter"], **order["options"])


def admit(order: Order) -> permitd.Admission[Any]:
    if "busy_ms" in order:
        threading.Timer(BUSY_AFTER, block_process, [order]).start()
    for item in meetings(order):
        keep(order, item, limiter(order | item).admit(item["user"], **call(order, item, limiter)))
    return order["admission"]


async def admit_async(order: Order) -> permitd.Admission[Any]:
    if "busy_ms" in order:
        asyncio.get_running_loop().call_later(BUSY_AFTER, block_process, order)
    for item in meetings(order):
        keep(order, item, await async_limiter(order | item).admit(item["user"], **call(order, item, async_limiter)))
    return order["admission"]


def meetings(order: Order) -> list[Order]:
    return [*order.get("earlier", ()), order, *order.get("later", ())]


def call(order: Order, meeting: Order, limiter_of: Callable[[Order], object]) -> dict[str, Any]:
    """Returns the options of admit for a meeting."""
    also = {limiter_of(order | other): other["user"] for other in meeting.get("also", ())}
    return meeting.get("call", {}) | ({"also": also} if also else {})


def keep(order: Order, meeting: Order, admission: permitd.Admission[Any]) -> None:
    """Notes the admission that the order's handler settles, or settles that of another meeting."""
    if meeting is order:
        order["admission"] = latest_admissions[order["limiter"]] if order.get("late") else admission
        latest_admissions[order["limiter"]] = admission
    elif "settle" in meeting:
        admission.settle(meeting["settle"])


def plan(order: Order) -> str | None:
    return order.get("call", {}).get("rate")


def balances(order: Order) -> dict[str, int]:
    budgets = limiter(order).balances(order["user"], rate=plan(order))
    return {name: budget.remaining for name, budget in budgets.items()}


async def balances_async(order: Order) -> dict[str, int]:
    budgets = await async_limiter(order).balances(order["user"], rate=plan(order))
    return {name: budget.remaining for name, budget in budgets.items()}


def reset(order: Order) -> bool:
    return limiter(order).reset(order["user"], rate=plan(order))


async def reset_async(order: Order) -> bool:
    return await async_limiter(order).reset(order["user"], rate=plan(order))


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


def body(order: Order, admission: permitd.Admission[Any]) -> Iterator[str] | None:
    """Returns the body of a handler that streams, and otherwise None."""
    if order["handler"] == "linger":
        settle_in_background(order, admission)
        return endless()
    return pieces(order) if order["handler"] == "stream" else None


def body_async(order: Order, admission: permitd.Admission[Any]) -> AsyncIterator[str] | None:
    if order["handler"] == "linger":
        settle_in_background(order, admission)
        return endless_async()
    return pieces_async(order) if order["handler"] == "stream" else None


def settle_in_background(order: Order, admission: permitd.Admission[Any]) -> None:
    threading.Thread(target=answer, args=[order | {"handler": "hold"}, admission], daemon=True).start()


def endless() -> Iterator[str]:
    while True:
        yield "more\n"
        time.sleep(LINGER_EVERY)


async def endless_async() -> AsyncIterator[str]:
    while True:
        yield "more\n"
        await asyncio.sleep(LINGER_EVERY)


def answer(order: Order, admission: permitd.Admission[Any]) -> str:
    """Runs a handler that does not stream."""
    if order["handler"] == "hold":
        list(pieces(order))
    return finish(order, admission)


async def answer_async(order: Order, admission: permitd.Admission[Any]) -> str:
    if order["handler"] in ("hold", "overdue"):
        async for _ in pieces_async(order):
            pass
    return finish(order, admission)


def finish(order: Order, admission: permitd.Admission[Any]) -> str:
    if order.get("by_lease"):
        admission.lease.settle(**order["settle"])
    elif "settle" in order:
        admission.settle(order["settle"])
    return checked(order["handler"], "ok")


def pieces(order: Order) -> Iterator[str]:
    host, port = order["gate"].split(":")
    with socket.create_connection((host, int(port))) as gate, gate.makefile() as lines:
        for line in lines:
            yield checked(line.strip(), line)


async def pieces_async(order: Order) -> AsyncIterator[str]:
    lines, gate = await asyncio.open_connection(*order["gate"].split(":"))
    if order["handler"] == "overdue":
        order["time_out"]()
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
