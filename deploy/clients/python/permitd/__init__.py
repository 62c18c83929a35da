"""Takes permits of counting semaphores from a permitd server.

    permits = permitd.Client("http://127.0.0.1:7707")
    with permits.acquire("gpu", limit=2) as lease:
        train(gpu=lease.slots[0])

This waits in line. The lease is kept alive until the block ends, through restarts of servers and proxies. AsyncClient does the
same with asyncio.
"""

from ._client import AsyncClient, AsyncLease, Client, Lease
from ._holding import AsyncHolding, Holding
from ._request import Balance, Consumed, HeldBy, LostError, NoPermit, Permits, Problem, Request, Waiting

__all__ = [
    "AsyncClient",
    "AsyncHolding",
    "AsyncLease",
    "Balance",
    "Client",
    "Consumed",
    "HeldBy",
    "Holding",
    "Lease",
    "LostError",
    "NoPermit",
    "Permits",
    "Problem",
    "Request",
    "Waiting",
]
