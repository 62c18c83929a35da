"""The blocking client inside an event loop."""

import asyncio
import inspect

import permitd
import pytest
from support import await_equal


def wait_in_vain(client, semaphore):
    """Joins the queue, and returns when the wait is over."""
    places = []
    with pytest.raises(permitd.NoPermit):
        client.acquire(semaphore, wait=0.3, on_waiting=places.append)
    assert places


async def settled(result):
    """Returns the result of a call of either kind of client."""
    return await result if inspect.isawaitable(result) else result


@pytest.mark.parametrize("kind", [permitd.Client, permitd.AsyncClient])
def test_a_blocking_call_warns_once_if_its_event_loop_holds_the_permits(permitd_client, caplog, kind):
    async def main():
        lease = await settled(kind().acquire("gpu", limit=1))
        for _ in range(2):
            wait_in_vain(permitd_client, "gpu")
        await settled(lease.release())

    asyncio.run(main())

    await_equal(lambda: sum("use AsyncClient with `async with`" in text for text in caplog.messages), 1)


def test_a_notebook_waits_for_other_holders_without_a_warning(permitd_client, caplog):
    async def cell():
        with permitd_client.acquire("db", limit=1):
            wait_in_vain(permitd_client, "gpu")

    with permitd_client.acquire("gpu", limit=1):
        asyncio.run(cell())

    assert [text for text in caplog.messages if "deadlock" in text] == []
