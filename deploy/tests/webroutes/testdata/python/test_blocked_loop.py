"""The blocking client inside an event loop."""

import asyncio
import contextlib
import inspect

import permitd
import pytest
from support import await_equal, in_use


def wait_in_vain(client, semaphore, **options):
    """Joins the queue, and returns when the wait is over."""
    places = []
    with pytest.raises(permitd.NoPermit):
        client.acquire(semaphore, on_waiting=places.append, **options)
    assert places


async def settled(result):
    """Returns the result of a call of either kind of client."""
    return await result if inspect.isawaitable(result) else result


@contextlib.asynccontextmanager
async def another_task_holds(client, semaphore):
    granted, may_release = asyncio.Event(), asyncio.Event()

    async def hold():
        lease = await settled(client.acquire(semaphore, limit=1))
        granted.set()
        await may_release.wait()
        await settled(lease.release())

    holder = asyncio.create_task(hold())
    await granted.wait()
    yield
    may_release.set()
    await holder


@pytest.mark.parametrize("kind", [permitd.Client, permitd.AsyncClient])
def test_a_blocking_call_fails_if_another_task_of_its_loop_holds_the_permits(permitd_client, kind):
    async def main():
        async with another_task_holds(kind(), "gpu"):
            with pytest.raises(RuntimeError, match="use AsyncClient"):
                permitd_client.acquire("gpu", wait=60)

    asyncio.run(main())

    permitd_client.acquire("gpu", wait=60).release()  # The failed call has left the queue.


def test_a_blocking_call_may_stop_a_holder_for_a_second(permitd_client):
    async def main():
        async with another_task_holds(permitd_client, "gpu"):
            wait_in_vain(permitd_client, "gpu", wait=1)

    asyncio.run(main())


def test_a_notebook_waits_in_spite_of_its_own_leases_and_those_of_earlier_cells(permitd_client):
    leases = []

    async def earlier_cell():
        leases.append(permitd_client.acquire("gpu", limit=3))

    async def cell():
        await asyncio.create_task(earlier_cell())
        leases.append(permitd_client.acquire("gpu"))
        async with another_task_holds(permitd_client, "db"):
            wait_in_vain(permitd_client, "gpu", wait=1.1)

    with permitd_client.acquire("gpu", limit=3):
        asyncio.run(cell())


def test_a_mistaken_await_hands_the_lease_to_the_program(permitd_client):
    async def main():
        lease = await permitd_client.acquire("gpu", limit=1)
        assert in_use("gpu") == 1
        assert not inspect.isawaitable(lease)  # A loop that awaits until it has a plain result must end.
        with pytest.raises(TypeError):
            await lease.release()

    asyncio.run(main())

    assert in_use("gpu") == 0


def test_a_mistaken_task_hands_the_lease_to_the_program(permitd_client):
    async def main():
        with await asyncio.create_task(permitd_client.acquire("gpu", limit=1)) as lease:
            assert in_use("gpu") == 1
            assert not asyncio.iscoroutine(lease)

    asyncio.run(main())

    assert in_use("gpu") == 0


def test_a_mistaken_task_that_is_cancelled_releases(permitd_client):
    async def main():
        task = asyncio.create_task(permitd_client.acquire("gpu", limit=1))
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())

    await_equal(lambda: in_use("gpu"), 0)


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_mistaken_async_with_releases(permitd_client, is_awaited):
    async def main():
        lease = permitd_client.acquire("gpu", limit=1)
        with pytest.raises(TypeError, match="use AsyncClient"):
            async with await lease if is_awaited else lease:
                pass

    asyncio.run(main())

    await_equal(lambda: in_use("gpu"), 0)


def test_a_lease_is_not_awaitable_outside_an_event_loop(permitd_client):
    with permitd_client.acquire("gpu", limit=1) as lease:
        assert not inspect.isawaitable(lease)
