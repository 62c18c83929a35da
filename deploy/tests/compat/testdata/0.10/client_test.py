"""A program written for the Python client of release 0.10. Arguments: the server's URL, and the client's directory."""

import asyncio
import importlib
import sys

sys.path.insert(0, sys.argv[2])
permitd = importlib.import_module("permitd")

gate = permitd.Client(sys.argv[1]).holding("gate-python", limit=1)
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
