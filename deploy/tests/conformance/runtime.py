"""What only a Python client can get wrong. runtime_test.go runs each case as a program of its own."""

import sys

if "gevent" in sys.argv[1] and "late" not in sys.argv[1]:
    from gevent import monkey

    monkey.patch_all()

import asyncio
import faulthandler
import gc
import inspect
import logging
import os
import pickle
import signal
import subprocess
import threading
import time
import uuid
from unittest import TestCase, mock

import permitd

URL, TOKEN, SERVER = os.environ["URL"].replace("127.0.0.1", "localhost"), os.environ["TOKEN"], int(os.environ["SERVER_PID"])
check = TestCase()
permits, async_permits = permitd.Client(URL, token=TOKEN), permitd.AsyncClient(URL, token=TOKEN)
logging.getLogger("permitd").addHandler(logging.NullHandler())
faulthandler.register(signal.SIGQUIT)  # runtime_test.go sends it to a case that hangs


def block_until_another_had(semaphore):
    subprocess.run([os.environ["PERMITD"], "run", semaphore, "-q", "--wait=2m", "--url", URL, "--token", TOKEN, "--", "true"], check=True)


def is_taken(semaphore):
    try:
        permits.acquire(semaphore, wait=0).release()
    except permitd.Problem as problem:
        return problem.kind == "no_permit"
    return False


async def test_a_loss_while_the_loop_was_blocked_is_raised():
    with check.assertRaises(permitd.LostError):
        async with async_permits.acquire("gpu", limit=1, ttl=2):
            block_until_another_had("gpu")


async def test_renewals_that_waited_for_a_blocked_loop_count():
    for then_awaits in (True, False):
        async with async_permits.acquire("gpu", limit=1, ttl=4) as lease:
            time.sleep(4)
            if then_awaits:
                await asyncio.sleep(0.5)
                lease.check()


def test_a_blocked_log_does_not_hold_up_the_client():
    entered, done, gave_up = threading.Event(), threading.Event(), threading.Event()

    class Blocked(logging.Handler):
        def emit(self, _record):
            entered.set()
            if not done.wait(30):
                gave_up.set()

    logging.getLogger("permitd").addHandler(Blocked())
    with permitd.Client(f"{os.environ['DEAD_URL']},{URL}", token=TOKEN).acquire("gpu", limit=1):
        check.assertTrue(entered.wait(60), "no warning of the dead server")
        check.assertFalse(gave_up.is_set(), "the client waited for its log")
    done.set()


def test_bad_input_fails_its_own_call_only():
    with permits.acquire("gpu", limit=2) as lease:
        for request in ({"attributes": {"tenant": uuid.uuid4()}}, {"priority": float("nan")}, {"wait": float("inf")}, {"wait": None}, {"ref": "1"}):
            check.assertRaises((TypeError, ValueError), permits.acquire, "gpu", **request)
        for request in ({"attributes": {"tenant": 7}}, {"limt": 1}, {"cost": {"tokens": -1}}):
            check.assertRaises(permitd.Problem, permits.acquire, "gpu", **request)
        for amount in (-1, 1.5, None, 2**60):
            check.assertRaises((TypeError, ValueError), lease.settle, tokens=amount)
        check.assertRaises(ValueError, lease.backoff, "soon")
        lease.backoff(1e30)  # which only the server refuses
    permits.acquire("gpu", permits=2, wait=0).release()


def test_a_forked_child_has_its_own_connection_and_leaves_the_parent_alone():
    with permits.acquire("parent", limit=1) as lease:
        if os.fork() == 0:
            permits.acquire("child", limit=1).release()
            permits.close()
            gc.collect()
            sys.exit()  # through the parent's block
        check.assertEqual(os.wait()[1], 0)
        with check.assertNoLogs("permitd"):
            check.assertTrue(is_taken("parent"))
        lease.check()
    check.assertFalse(is_taken("parent"))


def test_an_async_client_serves_one_loop_after_another():
    async def use():
        async with async_permits.acquire("gpu", limit=1) as lease:
            return lease.fence

    with asyncio.Runner() as first:  # which stays open, but does not run
        check.assertLess(first.run(use()), asyncio.run(use()))


def test_gevent_sees_no_event_loop_and_its_greenlets_take_turns():
    import gevent

    def work():
        with permits.acquire("gpu", limit=1) as lease:
            check.assertRaises(RuntimeError, asyncio.get_running_loop)  # as Django checks
            gevent.sleep(0.01)
            return lease.fence

    check.assertEqual(len({job.get() for job in [gevent.spawn(work) for _ in range(20)]}), 20)
    with permits.acquire("gpu"), check.assertRaises(gevent.Timeout), gevent.Timeout(0.1):
        permits.acquire("gpu")
    check.assertFalse(is_taken("gpu"))
    test_a_forked_child_has_its_own_connection_and_leaves_the_parent_alone()


def test_gevent_may_patch_late_as_gunicorn_does():
    from gevent import monkey

    permits.acquire("gpu", limit=1).release()
    if os.fork() == 0:
        monkey.patch_all(ssl=False)
        test_gevent_sees_no_event_loop_and_its_greenlets_take_turns()
    else:
        check.assertEqual(os.wait()[1], 0)


async def test_the_program_exits_although_the_server_is_silent():
    permits.acquire("gpu", limit=2, ttl="1h")
    await async_permits.acquire("gpu", ttl="1h")
    os.kill(SERVER, signal.SIGSTOP)


def test_an_outage_is_logged_once_and_the_token_never():
    with check.assertLogs(level=logging.DEBUG) as logs:
        permits.acquire("gpu", limit=1).release()
        check.assertRaises(ConnectionError, permitd.Client(os.environ["DEAD_URL"], token=TOKEN).acquire, "gpu", wait=0.5)
    check.assertEqual([record.name for record in logs.records if record.levelno >= logging.WARNING], ["permitd"])
    check.assertNotIn(TOKEN, str(logs.output))


def test_on_macos_the_clock_is_the_one_that_runs_during_sleep():
    with mock.patch("sys.platform", "darwin"), mock.patch("time.clock_gettime", {time.CLOCK_MONOTONIC_RAW: 7.0}.get):
        check.assertEqual(permitd._clock.choose_clock()(), 7.0)
    with mock.patch("time.clock_gettime", side_effect=OSError):  # as in some sandboxes
        check.assertIs(permitd._clock.choose_clock(), time.monotonic)


def test_a_block_keeps_its_permit_while_it_cleans_up_after_main():
    taken = []

    async def work(entered):
        async with async_permits.acquire("gpu", limit=1, ttl="1h", release_on_disconnect=True) as lease:
            try:
                entered.set()
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(1.5)  # longer than the client's own task waits
                taken.append(is_taken("gpu") and not lease.lost)

    async def main():
        await asyncio.create_task(async_permits.acquire("forgotten", limit=1, ttl="1h"))
        task = asyncio.create_task(work(entered := asyncio.Event()))
        await entered.wait()
        return task

    asyncio.run(main())
    check.assertEqual(taken, [True])
    permits.acquire("gpu", also={"forgotten": 1}).release()


async def test_closing_the_client_does_not_abort_a_clean_up():
    async def work(entered):
        async with async_permits.acquire("gpu", limit=1):
            try:
                entered.set()
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                await asyncio.sleep(0.1)
                return is_taken("gpu")

    async with async_permits:
        task = asyncio.create_task(work(entered := asyncio.Event()))
        await entered.wait()
        task.cancel()  # as gather does at Ctrl-C, without waiting for it
        await asyncio.sleep(0)
    check.assertTrue(await task)
    check.assertFalse(is_taken("gpu"))


async def test_closing_the_client_tells_the_blocks_of_other_loops():
    async def work():
        async with async_permits.acquire("gpu", limit=1):
            await asyncio.to_thread(asyncio.run, async_permits.close())
            await asyncio.Event().wait()

    with check.assertRaisesRegex(permitd.LostError, "closed"):
        await work()


async def test_closing_the_client_grants_nothing_to_a_loop_that_is_told_late():
    queued, answered = threading.Event(), threading.Event()

    async def wait():
        loop = asyncio.get_running_loop()

        def on_waiting(_):  # as if the thread that closes were preempted while the first loop releases its lease
            loop.call_soon_threadsafe = lambda *_: answered.wait(60)
            queued.set()

        try:
            await async_permits.acquire("gpu", on_waiting=on_waiting)
        finally:
            del loop.call_soon_threadsafe
            answered.set()

    await async_permits.acquire("gpu", limit=1)
    waiter = asyncio.create_task(asyncio.to_thread(asyncio.run, wait()))
    check.assertTrue(await asyncio.to_thread(queued.wait, 60))
    await asyncio.to_thread(asyncio.run, async_permits.close())
    with check.assertRaisesRegex(RuntimeError, "client is closed"):
        await waiter
    permits.acquire("gpu", wait=10).release()


def test_closing_the_client_ends_the_waits_of_a_stopped_loop():
    loop = asyncio.new_event_loop()
    waiter = loop.create_task(async_permits.acquire("gpu", wait=30, on_waiting=lambda _: loop.stop()))
    with permits.acquire("gpu", limit=1):
        loop.run_forever()
        asyncio.run(async_permits.close())
        with check.assertRaisesRegex(RuntimeError, "client is closed"):
            loop.run_until_complete(waiter)
    loop.run_until_complete(asyncio.to_thread(block_until_another_had, "gpu"))


async def test_a_decorated_function_holds_a_permit():
    @async_permits.holding("gpu", limit=1)
    async def work(name):
        return is_taken(name)

    check.assertTrue(await work("gpu"))
    check.assertTrue(permits.holding("gpu")(is_taken)("gpu"))
    check.assertFalse(is_taken("gpu"))
    for returns_early in (work, lambda: (yield)):
        check.assertRaises(TypeError, permits.holding("gpu"), returns_early)


def test_a_used_client_can_be_pickled_and_a_dropped_one_closes_after_its_leases():
    permits.acquire("gpu", limit=1).release()
    before = len(os.listdir("/dev/fd"))
    for _ in range(3):
        with pickle.loads(pickle.dumps(permits)).acquire("gpu"):
            gc.collect()
            check.assertTrue(is_taken("gpu"))
    deadline = time.monotonic() + 60
    while (now := len(os.listdir("/dev/fd"))) > before:
        check.assertLess(time.monotonic(), deadline, f"{now} files are still open, not {before}")
        time.sleep(0.02)


if inspect.iscoroutine(result := globals()[sys.argv[1]]()):
    asyncio.run(result)
