"""A program for the last release's Python client. Arguments: the server's URL, and the client's directory."""

import asyncio
import importlib
import sys
import time

sys.path.insert(0, sys.argv[2])
permitd = importlib.import_module("permitd")

client = permitd.Client(sys.argv[1])
with client.acquire("python", limit=2, permits=2, ttl="12s") as lease:
    assert list(lease.slots) == [0, 1], lease.slots
    try:
        client.acquire("python", wait=0)
        raise AssertionError("granted beyond the limit")
    except permitd.Problem as problem:
        assert problem.kind == "no_permit", problem
    end = time.monotonic() + lease.validity()
    while time.monotonic() + lease.validity() < end + 1:  # until a renewal arrives
        lease.check()
        time.sleep(0.05)
with client.acquire("python", permits=2) as second:
    assert second.fence > lease.fence

first = client.consume("metered-python", cost={"tokens": 80}, key="first")
assert first.budgets["tokens"].remaining == 20, first
assert client.consume("metered-python", cost={"tokens": 80}, key="first").repeated
try:
    client.consume("metered-python", cost={"tokens": 80})
    raise AssertionError("charged beyond the budget")
except permitd.Problem as problem:
    assert problem.kind == "no_permit", problem
with client.acquire("metered-python", cost={"tokens": 20}, timeout=60, release_on_disconnect=True) as lease:
    lease.check()
assert client.consume("sms-python", rate="5/300d").budgets["requests"].remaining == 4

RATES = "100/300d;1/366d"
client.consume("listed-python", rate=RATES, peek=True)
client.consume("listed-python", rate=RATES)
client.consume("listed-python", rate=RATES, refill=True)
client.consume("listed-python", rate=RATES)

logins = permitd.Limiter(client, "login-python", rate="5/300d")
logins.admit("anna")
assert logins.balances("anna")["requests"].remaining == 4

with client.acquire("again-python", limit=1, key="again", take_over=True) as first:
    first.mark_unfinished()
second = client.acquire("again-python", key="again")
assert second.fence > first.fence, (first, second)
second.backoff("1m")
second.release_nowait()
try:
    client.acquire("again-python", wait="1s")
    raise AssertionError("granted during a backoff")
except permitd.Problem as problem:
    assert problem.kind == "no_permit", problem

gate = client.holding("gate-python", limit=1)
with gate as first:
    first.check()
with gate as second:
    assert second.fence > first.fence, (first, second)


async def main() -> None:
    async with permitd.AsyncClient(sys.argv[1]) as client:
        async_gate = client.holding("gate-python", limit=1)
        for _ in range(2):
            async with async_gate as lease:
                lease.check()


asyncio.run(main())
