"""What only a Python client can get wrong. runtime_test.go runs each case as a program of its own."""

import sys

if "gevent" in sys.argv[1] and "late" not in sys.argv[1]:
    from gevent import monkey

    monkey.patch_all()

import asyncio
import atexit
import contextlib
import contextvars
import faulthandler
import functools
import gc
import inspect
import json
import logging
import multiprocessing
import os
import pickle
import pydoc
import re
import signal
import subprocess
import threading
import time
import traceback
import urllib.request
import uuid
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import TestCase, mock

import permitd

URL, TOKEN, SERVER = os.environ["URL"].replace("127.0.0.1", "localhost"), os.environ["TOKEN"], int(os.environ["SERVER_PID"])
check = TestCase()
permits, async_permits = permitd.Client(URL, token=TOKEN), permitd.AsyncClient(URL, token=TOKEN)
logging.getLogger("permitd").addHandler(logging.NullHandler())
# Some cases fork beside the library's thread on purpose, of which Python warns.
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
faulthandler.register(signal.SIGQUIT)  # runtime_test.go sends it to a case that hangs


def block_until_another_had(semaphore):
    subprocess.run([os.environ["PERMITD"], "run", semaphore, "-q", "--wait=2m", "--url", URL, "--token", TOKEN, "--", "true"], check=True)


def is_taken(semaphore):
    try:
        permits.acquire(semaphore, wait=0).release()
    except permitd.Problem as problem:
        return problem.kind == "no_permit"
    return False


def get(path):
    request = urllib.request.Request(URL + path, headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
        return answer.read().decode()


def held_ids():
    return {lease["id"] for lease in json.loads(get("/v1/leases"))["items"]}


def await_equal(what, read, want):
    deadline = time.monotonic() + 60
    while (got := read()) != want:
        check.assertLess(time.monotonic(), deadline, f"{what}: got {got}, want {want}")
        time.sleep(0.02)


def in_thread(function, *args):
    with ThreadPoolExecutor() as pool:
        return pool.submit(function, *args).result()


def stream(manager):
    with manager as lease:
        yield lease.id


def drop_in_a_cycle(generator):
    cycle = [generator]
    cycle.append(cycle)
    return next(generator)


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


def test_a_negative_duration_is_refused_but_a_negative_wait_tries():
    for request in ({"ttl": -5}, {"ttl": -0.0001}, {"ttl": "-5s"}, {"stay": -5, "key": "k"}, {"timeout": -1}):
        check.assertRaises((permitd.Problem, ValueError), permits.acquire, "gpu", limit=1, **request)
    with permits.acquire("gpu", limit=1, wait=-5):
        check.assertRaises(permitd.NoPermit, permits.acquire, "gpu", wait=-5)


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
    with permits.acquire("gpu") as lease:
        gevent.spawn(check.assertRaisesRegex, RuntimeError, "holding", lease.__enter__).get()
    gpu = permits.holding("gpu")
    check.assertEqual(len({job.get()[0] for job in [gevent.spawn(list, stream(gpu)) for _ in range(5)]}), 5)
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


def test_the_help_explains_each_option_and_each_attribute_of_a_lease():
    with permits.acquire("gpu", limit=1) as lease:
        attributes = {name for name in vars(lease) if not name.startswith("_")}
    words = set(re.findall(r"\w+", pydoc.getdoc(permitd)))
    check.assertEqual((permitd.Request.__optional_keys__ | attributes) - words, set())


def test_an_outage_is_logged_once_and_the_token_never():
    with check.assertLogs(level=logging.DEBUG) as logs:
        permits.acquire("gpu", limit=1).release()
        check.assertRaises(ConnectionError, permitd.Client(os.environ["DEAD_URL"], token=TOKEN).acquire, "gpu", wait=0.5)
    check.assertEqual([record.name for record in logs.records if record.levelno >= logging.WARNING], ["permitd"])
    check.assertNotIn(TOKEN, str(logs.output))


def test_on_linux_the_clock_is_the_one_that_runs_during_sleep():
    with (
        mock.patch("sys.platform", "linux"),
        mock.patch("time.CLOCK_BOOTTIME", "boottime", create=True),
        mock.patch("time.clock_gettime", {"boottime": 7.0}.get),
    ):
        check.assertEqual(permitd._clock.choose_clock()(), 7.0)


def test_the_leaders_clock_may_gain_a_thousandth():
    clock = permitd._clock.Clock()
    with mock.patch("permitd._clock.now", return_value=1):
        clock.learn(sent=1, shown=100)
    with mock.patch("permitd._clock.now", return_value=501):
        check.assertAlmostEqual(clock.when(600.5), 501)


async def test_a_task_that_is_cancelled_as_its_grant_arrives_releases_the_lease():
    deliver = permitd._channel.Channel._deliver

    def deliver_and_cancel(channel, request):
        deliver(channel, request)
        task.cancel()

    async def acquire():
        await async_permits.acquire("gpu", limit=1, ttl="1h")

    with mock.patch.object(permitd._channel.Channel, "_deliver", deliver_and_cancel):
        task = asyncio.create_task(acquire())
        with check.assertRaises(asyncio.CancelledError):
            await task
    await asyncio.to_thread(await_equal, "the leases", held_ids, set())


def test_on_macos_the_clock_is_the_one_that_runs_during_sleep():
    with mock.patch("sys.platform", "darwin"), mock.patch("time.clock_gettime", {time.CLOCK_MONOTONIC_RAW: 7.0}.get):
        check.assertEqual(permitd._clock.choose_clock()(), 7.0)
    with mock.patch("time.clock_gettime", side_effect=OSError):  # as in some sandboxes
        check.assertIs(permitd._clock.choose_clock().func, time.monotonic)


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


def test_closing_the_client_leaves_no_task_to_a_loop_that_is_ending():
    async def close_in_another_thread(*_):
        with ThreadPoolExecutor() as pool:
            pool.submit(asyncio.run, async_permits.close()).result()

    async def work():
        await (await async_permits.acquire("gpu", limit=1)).release()
        asyncio.get_running_loop().shutdown_default_executor = close_in_another_thread  # It is the last step of asyncio.run.

    asyncio.run(work())
    with check.assertRaisesRegex(RuntimeError, "client is closed"):
        async_permits.holding("gpu")


async def test_closing_the_client_from_another_loop_gives_up_on_a_silent_server():
    async def work():
        async with async_permits.acquire("gpu", limit=1, ttl=600):
            os.kill(SERVER, signal.SIGSTOP)
            try:
                await asyncio.to_thread(asyncio.run, async_permits.close())
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(1)  # A clean-up delays the release.

    try:
        with check.assertRaisesRegex(permitd.LostError, "closed"):
            await work()
        deadline = time.monotonic() + 60
        while (others := asyncio.all_tasks() - {asyncio.current_task()}) and time.monotonic() < deadline:
            await asyncio.sleep(0.05)
        check.assertEqual(others, set())
    finally:
        os.kill(SERVER, signal.SIGCONT)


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


async def test_holding_refuses_a_result_whose_code_would_run_after_the_release():
    ran = []

    def generator():
        yield ran.append("generator")

    async def async_generator():
        yield ran.append("async generator")

    async def coroutine():
        ran.append("coroutine")

    async def call(function):
        return function()

    lock, async_lock = permits.holding("gpu", limit=1), async_permits.holding("gpu", limit=1)
    managers = contextlib.contextmanager(generator), contextlib.asynccontextmanager(async_generator)
    for late in (*managers, lambda: generator(), lambda: async_generator(), lambda: coroutine()):
        check.assertRaisesRegex(TypeError, "after the release", lock(late))
        with check.assertRaisesRegex(TypeError, "after the release"):
            await async_lock(call)(late)
    check.assertEqual(ran, [])
    check.assertFalse(is_taken("gpu"))

    # A wrapper that reads the whole generator is right, and so is any other context manager as a result.
    check.assertEqual(lock(functools.wraps(generator)(lambda: list(generator())))(), [None])
    check.assertIsInstance(lock(contextlib.ExitStack)(), contextlib.ExitStack)


async def test_holding_looks_acquire_up_at_each_call():
    gpu, async_gpu = permits.holding("gpu", wait=0), async_permits.holding("gpu", wait=0)  # The server would refuse.
    work, async_work = gpu(lambda: "done"), async_gpu(asyncio.sleep)
    with mock.patch.object(permits, "acquire") as acquire, gpu:
        check.assertEqual(work(), "done")
    check.assertEqual(acquire.call_args_list, [mock.call("gpu", wait=0)] * 2)
    for fake in (mock.MagicMock(), mock.AsyncMock()):
        with mock.patch.object(async_permits, "acquire", fake):
            async with async_gpu:
                await async_work(0)
        check.assertEqual(fake.call_args_list, [mock.call("gpu", wait=0)] * 2)
    with pickle.loads(pickle.dumps(permits.holding("gpu", limit=1))) as lease:
        check.assertEqual(held_ids(), {lease.id})


async def test_holding_works_with_a_subclass_that_wraps_acquire():
    class Wrapping(permitd.Client):
        @contextlib.contextmanager
        def acquire(self, semaphore, **request):
            with super().acquire(semaphore, **request) as lease:
                yield lease

    class AsyncWrapping(permitd.AsyncClient):
        @contextlib.asynccontextmanager
        async def acquire(self, semaphore, **request):
            async with super().acquire(semaphore, **request) as lease:
                yield lease

    class Awaiting(permitd.AsyncClient):
        async def acquire(self, semaphore, **request):
            return await super().acquire(semaphore, **request)

    async def count_leases():
        return len(held_ids())

    for kind in (AsyncWrapping, Awaiting):
        gpu = kind(URL, token=TOKEN).holding("gpu", limit=1)
        check.assertEqual(await gpu(count_leases)(), 1)
        async with gpu as lease:
            check.assertEqual(held_ids(), {lease.id})
    with Wrapping(URL, token=TOKEN).holding("gpu") as lease:
        check.assertEqual(held_ids(), {lease.id})
    check.assertEqual(held_ids(), set())


def test_a_holding_that_is_wrapped_by_contextmanager_serves_generators():
    gpu = permits.holding("gpu", limit=2)

    @contextlib.contextmanager
    def wrapper():
        with gpu as lease:
            yield lease

    first, second = stream(wrapper()), stream(wrapper())
    _, kept = next(first), next(second)
    first.close()
    check.assertEqual(held_ids(), {kept})
    second.close()


async def test_a_dropped_lease_is_logged_once_for_each_line_and_stays_held():
    def next_line():
        return f"{__file__}:{sys._getframe(1).f_lineno + 1} "

    def acquire_beside_a_variable():
        variable = threading.Event()
        return permits.acquire("kept", limit=1), weakref.ref(variable)

    def release_in_finally(lease):
        try:
            yield
        finally:
            lease.release()

    with check.assertLogs("permitd") as logs:
        kept, variable = acquire_beside_a_variable()
        check.assertIsNone(variable(), "the lease keeps its caller's frame")
        permits.acquire("released", limit=1).release()
        drop_in_a_cycle(release_in_finally(permits.acquire("released")))
        gc.collect()
        revoked = [permits.acquire("revoked", limit=1, supersede="main")]
        newer = asyncio.create_task(async_permits.acquire("revoked", supersede="main", supersede_holders=True))
        await asyncio.to_thread(await_equal, "the lease is revoked", lambda: bool(revoked[0].lost), True)
        newer.cancel()
        revoked.clear()

        sites = [next_line()]
        ids = {permits.acquire("gpu", limit=5).id for _ in range(2)}
        sites.append(next_line())
        ids.add(contextlib.ExitStack().enter_context(permits.holding("gpu")).id)
        sites.append(next_line())
        ids.add((await async_permits.acquire("gpu")).id)
        gc.collect()
        await asyncio.to_thread(await_equal, "three warnings", lambda: len(logs.output) >= 3, True)
        await asyncio.sleep(0.5)  # A warning too many would come at the same tick.
    check.assertCountEqual([line.split("acquired at ")[1].split("was garbage")[0] for line in logs.output], sites)
    check.assertIn("keep a reference", logs.output[0])
    check.assertLessEqual(ids | {kept.id}, held_ids())


def test_a_lease_that_is_dropped_in_a_child_or_at_the_exit_is_not_logged():
    logging.getLogger("permitd").addHandler(logging.StreamHandler())  # Any output fails the case.
    leases = [permits.acquire("gpu", limit=2)]
    atexit.register(time.sleep, 2)
    atexit.register(leases.clear)
    if os.fork() == 0:
        leases.clear()
        with permits.acquire("gpu"):
            time.sleep(2)
        os._exit(0)
    check.assertEqual(os.wait()[1], 0)


def test_a_worker_that_a_daemon_thread_has_forked_logs_its_own_dropped_lease():
    def work():
        with check.assertLogs("permitd") as logs:
            permits.acquire("gpu", limit=1)
            await_equal("the warnings", lambda: len(logs.output), 1)

    worker = multiprocessing.get_context("fork").Process(target=work)
    starter = threading.Thread(target=worker.start, daemon=True)  # A pool replaces its workers in this way.
    starter.start()
    starter.join()
    worker.join()
    check.assertEqual(worker.exitcode, 0)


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


def open_channels() -> float:
    return float(re.findall(r"^permitd_websocket_connections (\S+)", get("/metrics"), re.MULTILINE)[0])


def test_a_copy_that_is_kept_disconnects_once_it_holds_and_awaits_nothing() -> None:
    """Dask makes a copy for each task, and keeps it as long as the task's result."""
    holder, waiter, *finished = (pickle.loads(pickle.dumps(permits)) for _ in range(5))
    permits.consume("other", limit=1)  # The original stays connected.
    with holder.acquire("gpu", limit=1) as lease, ThreadPoolExecutor() as pool:
        waiting = pool.submit(waiter.acquire, "gpu", wait=120)
        await_equal("waiters", lambda: len(json.loads(get("/v1/semaphores/gpu/waiters"))["items"]), 1)
        for copy in finished:
            copy.acquire("other").release()
        await_equal("connections", open_channels, 3)
        lease.release()
        waiting.result().release()
    await_equal("connections", open_channels, 1)
    finished[0].acquire("gpu").release()


def test_a_copy_in_regular_use_stays_connected_between_its_calls() -> None:
    copy, clock = pickle.loads(pickle.dumps(permits)), permitd._channel.now
    copy.consume("gpu", limit=1)
    await_equal("connections", open_channels, 0)
    [channel] = copy._channels.values()
    channel._last_used = clock() - 600  # The calls come every ten minutes.
    copy.consume("gpu")
    channel._last_used = clock() - 600
    with mock.patch.object(permitd._connection.Connection, "tick") as tick:
        await_equal("two ticks have passed", lambda: tick.call_count >= 2, True)
    check.assertEqual(open_channels(), 1)


def test_the_collector_may_release_in_any_thread_of_the_library():
    gc.disable()
    drop_in_a_cycle(stream(permits.acquire("gpu", limit=1)))
    permits.acquire("gpu", wait=60, on_waiting=lambda _: gc.collect()).release()

    def with_own_client():
        with permitd.Client(URL, token=TOKEN) as client:
            yield from stream(client.acquire("gpu"))

    drop_in_a_cycle(with_own_client())
    permits.acquire("gpu", wait=60, on_waiting=lambda _: gc.collect()).release()

    loop, collected = permitd._loop.background_loop(), threading.Event()
    drop_in_a_cycle(stream(permits.acquire("gpu")))
    loop.call_soon_threadsafe(collected.wait)  # The loop waits like this for the threads that log and resolve names.
    permitd._loop._start_daemon(lambda: (gc.collect(), collected.set()))
    check.assertTrue(collected.wait(60), "the finalizer waits for the loop")
    await_equal("leases", held_ids, set())


def test_the_collector_may_release_in_a_thread_that_is_just_starting():
    generators, logged = [stream(permits.acquire("gpu", limit=1))], threading.Event()
    next(generators[0])
    loop = permitd._loop.background_loop()

    def drop_in_the_new_thread(*_):
        if not loop.is_current() and threading.get_ident() != threading.main_thread().ident:
            generators.clear()

    def log():
        permitd._log.warn("This starts a thread.")
        logged.set()

    def start_a_thread():
        logged.clear()
        loop.call_soon_threadsafe(log)
        check.assertTrue(logged.wait(60), "the loop and the finalizer wait for each other")
        return len(generators)

    gc.callbacks.append(drop_in_the_new_thread)
    gc.set_threshold(1)
    await_equal("generators", start_a_thread, 0)  # Python 3.15 does not collect in every new thread.
    await_equal("leases", held_ids, set())
    gc.callbacks.clear()


def test_the_program_exits_although_a_generator_is_in_its_block():
    drop_in_a_cycle(stream(permits.acquire("gpu", limit=1)))
    gc.set_threshold(10**9)  # So it is only collected at the exit.


async def test_another_loop_may_release():
    lease = await async_permits.acquire("gpu", limit=1)
    await asyncio.to_thread(asyncio.run, asyncio.wait_for(lease.release(), 60), debug=True)
    check.assertEqual(held_ids(), set())


async def test_the_manuals_download_holds_its_permit_until_it_is_aborted():
    gc.disable()
    os.environ.update(PERMITD_URL=URL, PERMITD_TOKEN=TOKEN)
    page = Path("../../../web/docs/python.md").read_text()
    exec(page.split("```python download.py")[1].split("```")[0], program := {})
    streaming, held = asyncio.Event(), []

    async def receive():
        await streaming.wait()
        return {"type": "http.disconnect"}

    async def send(message):
        if message.get("body") and not held:
            held.append(len(held_ids()))
            streaming.set()

    await program["app"]({"type": "http", "method": "GET", "path": "/report", "query_string": b"", "headers": []}, receive, send)
    check.assertEqual((held, held_ids()), ([1], set()))


async def test_a_lease_is_for_one_block():
    refused = functools.partial(check.assertRaisesRegex, RuntimeError, r"use holding\(\)")
    with permits.acquire("gpu", limit=2) as lease:
        with refused():
            in_thread(lease.__enter__)
        check.assertEqual(held_ids(), {lease.id})
        with lease:  # Its own task may enter it again.
            pass
    with refused(), lease:
        pass

    acquiring = async_permits.acquire("gpu")
    async with acquiring as lease:
        for shared in (lease, acquiring):
            with refused():
                await asyncio.create_task(shared.__aenter__())
        check.assertEqual(held_ids(), {lease.id})
    for used in (lease, acquiring):
        with refused():
            await used.__aenter__()


async def test_a_lost_lease_is_still_released_by_its_block():
    lease, async_lease = permits.acquire("a", limit=1, supersede="main"), await async_permits.acquire("b", limit=1, supersede="main")
    newer = [asyncio.create_task(async_permits.acquire(name, supersede="main", supersede_holders=True, wait=60)) for name in "ab"]
    await asyncio.to_thread(await_equal, "both are revoked", lambda: bool(lease.lost and async_lease.lost), True)
    check.assertRaisesRegex(permitd.LostError, "revoked", lease.__enter__)
    with check.assertRaisesRegex(permitd.LostError, "revoked"):
        await async_lease.__aenter__()
    check.assertTrue(held_ids().isdisjoint({lease.id, async_lease.id}))
    await asyncio.gather(*newer)


def test_one_holding_serves_many_threads_and_generators():
    two, both_inside, inside, most = permits.holding("two", limit=2), threading.Barrier(2), set(), []

    def work(_):
        with two as lease:
            inside.add(lease.id)
            both_inside.wait(60)
            most.append(len(inside))
            both_inside.wait(60)
            inside.remove(lease.id)

    with ThreadPoolExecutor(10) as pool:
        list(pool.map(work, range(10)))
    check.assertEqual(most, [2] * 10)

    def stream_with_stack(manager):
        with contextlib.ExitStack() as stack:
            yield stack.enter_context(manager).id

    gc.disable()
    gpu = permits.holding("gpu", limit=5)
    for generator in (stream, stream_with_stack):
        first, second, third = generator(gpu), generator(gpu), generator(gpu)
        with gpu as outer:
            _, b, c, d = next(first), in_thread(next, second), drop_in_a_cycle(generator(gpu)), next(third)
            first.close()
            check.assertEqual(held_ids(), {outer.id, b, c, d})
            second.close()
            check.assertEqual(held_ids(), {outer.id, c, d})
            gc.collect()
            check.assertEqual(held_ids(), {outer.id, d})
        check.assertEqual(held_ids(), {d})
        in_thread(third.close)
        check.assertEqual(held_ids(), set())

    outer, _ = gpu.__enter__(), gpu.__enter__()  # A wrapper calls these methods itself.
    check.assertRaisesRegex(RuntimeError, "which block", in_thread, lambda: gpu.__exit__(None, None, None))
    gpu.__exit__(None, None, None)
    check.assertEqual(held_ids(), {outer.id})
    in_thread(lambda: gpu.__exit__(None, None, None))
    check.assertEqual(held_ids(), set())


async def test_one_holding_serves_many_tasks_and_generators():
    two, inside = async_permits.holding("two", limit=2), set()

    async def work():
        async with two as lease:
            inside.add(lease.id)
            check.assertIn(lease.id, await asyncio.to_thread(held_ids))
            check.assertLessEqual(len(inside), 2)
            inside.remove(lease.id)

    async def rows():
        async with contextlib.AsyncExitStack() as stack:
            yield (await stack.enter_async_context(two)).id

    await asyncio.gather(*(work() for _ in range(10)))
    first, second = rows(), rows()
    _, kept = await anext(first), await anext(second)
    await asyncio.ensure_future(first.aclose())
    check.assertEqual(held_ids(), {kept})
    await second.aclose()

    with check.assertRaisesRegex(permitd.LostError, "moved"):
        async with async_permits.holding("two", key="job"):
            await asyncio.to_thread(permits.acquire, "two", key="job", take_over=True)
            await asyncio.Event().wait()


def test_a_holding_that_is_entered_by_hand_ignores_the_exits_of_earlier_blocks():
    db, gpu = permits.holding("db", limit=2), permits.holding("gpu", limit=1)
    with contextlib.ExitStack() as outer:
        kept = db.__enter__()
        outer.push(db)
        with contextlib.ExitStack() as inner:
            db.__enter__()
            inner.callback(db.__exit__, None, None, None)
            gpu.__enter__()
            inner.push(gpu)
        check.assertEqual(held_ids(), {kept.id})
    check.assertEqual(held_ids(), set())


async def test_many_tasks_may_enter_one_holding_by_hand():
    gpu = async_permits.holding("gpu", limit=5)

    async def work(wrap):
        for _ in range(3):  # So one task enters while the other is in its exit.
            lease = await gpu.__aenter__()
            await wrap(gpu.__aexit__(None, None, None))
            check.assertEqual(lease.validity(), 0)

    await asyncio.gather(work(lambda leave: leave), work(asyncio.shield), work(asyncio.shield))
    check.assertEqual(held_ids(), set())


def test_a_block_that_waits_for_itself_is_logged_and_explained():
    def explain(outer):
        await_equal("waiters", lambda: json.loads(get("/v1/semaphores/gpu"))["status"]["waiting"], 1)
        text = get("/v1/why")
        outer.release()
        return text

    with ThreadPoolExecutor() as pool, check.assertLogs("permitd") as logs, contextlib.ExitStack() as stack:
        outer = stack.enter_context(permits.acquire("gpu", limit=1))
        for n in range(40):  # Their ids do not all fit into the request.
            stack.enter_context(permits.acquire(f"other-{n}", limit=1))
        why = pool.submit(explain, outer)
        permitd.Client(URL, token=TOKEN).acquire("db", also={"gpu": 1}, limit=1, wait=60).release()
        await_equal("warnings", lambda: len(logs.output), 1)
    check.assertIn("waits for permits that it holds itself. This is a deadlock", why.result())
    check.assertIn("waits for gpu inside a block that holds it", logs.output[0])


def test_a_block_does_not_wait_for_itself_on_another_server():
    command = [os.environ["PERMITD"], "serve", "--data", ":memory:", "--listen", "127.0.0.1:0"]
    pipe = subprocess.PIPE  # The tests' permitd ends with its stdin.
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, text=True) as server:
        try:
            other = permitd.Client(re.search(r"http://[\d.:]+", server.stdout.readline())[0])
            taken = other.acquire("gpu", limit=1)
            with permits.acquire("gpu", limit=1), mock.patch("permitd._channel.warn") as warn:
                other.acquire("gpu", on_waiting=lambda _: threading.Thread(target=taken.release).start()).release()
            warn.assert_not_called()
        finally:
            server.kill()


async def test_only_a_block_that_asks_for_its_own_semaphore_says_that_it_is_nested():
    sent, send = [], permitd._connection.Connection.send

    def spy(connection, message):
        if message["type"] == "acquire":
            sent.append(set(filter(None, message.get("nested_in", "").split(","))))
        send(connection, message)

    async def wait_in_vain():
        with check.assertRaises(permitd.NoPermit):
            await async_permits.acquire("gpu", wait=0.1)

    def two_requests_on_one_thread():
        generators = [stream(permits.holding("pool", limit=2)) for _ in range(2)]
        for generator in generators:
            contextvars.copy_context().run(next, generator)

    with mock.patch.object(permitd._connection.Connection, "send", spy), mock.patch("permitd._channel.warn") as warn:
        async with async_permits.acquire("db", limit=2) as db, async_permits.acquire("gpu", limit=1) as gpu:
            await asyncio.create_task(wait_in_vain())
            await asyncio.to_thread(two_requests_on_one_thread)
            check.assertFalse(any(sent), sent)
            async with async_permits.acquire("db"):
                check.assertEqual(sent[-1], {db.id, gpu.id})
            warn.assert_not_called()
            await wait_in_vain()
            check.assertEqual(sent[-1], {db.id, gpu.id})
            warn.assert_called_once()
        await (await async_permits.acquire("gpu")).release()
        check.assertEqual(sent[-1], set())


def test_whatever_on_waiting_raises_harms_no_lease():
    logging.getLogger("asyncio").addHandler(logging.NullHandler())
    with permits.acquire("gpu", limit=1):
        for error in (ValueError, SystemExit, KeyboardInterrupt):
            on_waiting = mock.Mock(side_effect=error)
            check.assertRaises(permitd.NoPermit, permits.acquire, "gpu", wait=0.3, on_waiting=on_waiting)
            on_waiting.assert_called()


def test_a_cell_that_runs_again_takes_its_own_key_over() -> None:
    job = {"limit": 1, "key": "job", "wait": 60}
    first = permits.acquire("gpu", **job)
    second = permits.acquire("gpu", **job)
    third = permitd.Client(URL, token=TOKEN).acquire("gpu", **job)  # A cell may also make a new client.

    for earlier in (first, second):
        check.assertRaisesRegex(permitd.LostError, "moved", earlier.release)
    with check.assertRaisesRegex(permitd.Problem, "key_in_use"):
        in_thread(lambda: permits.acquire("gpu", limit=1, key="job", wait=0))
    check.assertEqual(held_ids(), {third.id})
    third.mark_finished()
    third.release()


def test_a_thread_of_a_pool_takes_over_only_the_key_of_the_same_job() -> None:
    acquire = functools.partial(permits.acquire, "gpu", limit=2, key="job", wait=0)

    def acquire_twice() -> permitd.Lease:
        acquire()
        return acquire()

    # Each job has a context of its own, as under asyncio.to_thread or in a dependency of FastAPI.
    with ThreadPoolExecutor(max_workers=1) as pool, pool.submit(contextvars.copy_context().run, acquire_twice).result():
        second_job = pool.submit(contextvars.copy_context().run, acquire)
        check.assertRaisesRegex(permitd.Problem, "key_in_use", second_job.result)


def test_a_thread_does_not_take_over_a_key_that_it_has_handed_to_another() -> None:
    acquire = functools.partial(permits.acquire, "gpu", limit=2, key="job", wait=0)
    lease = acquire()
    in_thread(lease.__enter__)

    check.assertRaisesRegex(permitd.Problem, "key_in_use", acquire)

    lease.mark_finished()
    lease.release()


async def test_a_blocking_call_takes_over_the_key_of_a_finished_task_only() -> None:
    async def cell(wait: int) -> permitd.Lease:
        return permits.acquire("gpu", limit=2, key="job", wait=wait)

    await asyncio.create_task(cell(60))
    with await cell(60):
        with check.assertRaisesRegex(RuntimeError, "AsyncClient"):
            await asyncio.create_task(cell(60))
        with check.assertRaisesRegex(permitd.Problem, "key_in_use"):
            await asyncio.create_task(cell(0))


async def test_async_with_on_a_blocking_lease_names_the_other_client_and_keeps_no_permit() -> None:
    with check.assertRaisesRegex(TypeError, "use AsyncClient"):
        async with permits.acquire("gpu", limit=1, key="job"):  # type: ignore[attr-defined]
            check.fail("the block has run")
    async with async_permits.acquire("gpu", limit=1, key="job"):
        pass


async def test_a_block_that_fails_or_is_cancelled_frees_its_key() -> None:
    job = {"limit": 1, "key": "job", "wait": 0}
    with check.assertRaises(ValueError), permits.acquire("gpu", **job):
        raise ValueError
    with check.assertRaises(ValueError), permits.holding("gpu", **job):
        raise ValueError
    with check.assertRaises(asyncio.CancelledError):
        async with async_permits.acquire("gpu", **job):
            raise asyncio.CancelledError
    with permits.acquire("gpu", **job) as lease:
        lease.mark_unfinished()
        lease.mark_finished()
    with permits.acquire("gpu", **job):
        pass

    check.assertRaisesRegex(permitd.Problem, "lease_released", permits.acquire, "gpu", **job)


def test_an_exception_after_mark_finished_leaves_the_key_taken() -> None:
    acquire = functools.partial(permits.acquire, "gpu", limit=1, key="job")
    with check.assertRaises(ValueError), acquire() as lease:
        lease.mark_finished()
        raise ValueError

    check.assertRaisesRegex(permitd.Problem, "lease_released", acquire)


# In the next two cases, the key would get lease_released unless the grant was undone.
def test_an_interrupt_at_the_grant_undoes_it() -> None:
    with mock.patch("permitd._client.Lease", side_effect=KeyboardInterrupt):
        check.assertRaises(KeyboardInterrupt, permits.acquire, "gpu", limit=1, key="job")
    check.assertFalse(is_taken("gpu"))
    with permits.acquire("gpu", limit=1, key="job"):
        pass


async def test_a_close_at_the_grant_undoes_it() -> None:
    call = async_permits.acquire("gpu", limit=1, key="job")
    await asyncio.wait([call.send(None)])  # The grant arrives, but the call is not resumed yet.
    await async_permits.close()
    check.assertRaisesRegex(RuntimeError, "closed", call.send, None)
    check.assertFalse(is_taken("gpu"))
    with permits.acquire("gpu", limit=1, key="job"):
        pass


def test_a_wrong_argument_is_refused_and_a_needless_one_is_not_logged() -> None:
    check.assertRaises(TypeError, permits.consume, "gpu", 50)
    check.assertRaisesRegex(permitd.Problem, "costs", permits.consume, "gpu", costs=50)
    shared = {"limit": 2, "wait": 5, "release_on_disconnect": True}
    with mock.patch("permitd._channel.warn") as warn:
        permits.acquire("gpu", permits="all_free", **shared).release()
        permits.consume("gpu", **shared)
    check.assertEqual([call for call in warn.call_args_list if "ignored" in str(call)], [])


def test_a_printed_lease_shows_no_secret() -> None:
    with permits.acquire("gpu", limit=1) as lease:
        check.assertNotIn(lease._asked.grant["lease"], f"{lease} {lease!r} {vars(lease)}")
        check.assertRaises((TypeError, AttributeError, pickle.PicklingError), pickle.dumps, lease)


def test_a_tick_skips_idle_leases():
    channel, connection = permitd._channel.Channel, permitd._connection.Connection
    with (
        permits.acquire("gpu", limit=1, ttl="1h"),
        mock.patch.object(channel, "_look_at") as look_at,
        mock.patch.object(connection, "tick") as tick,
    ):
        await_equal("two ticks have passed", lambda: tick.call_count >= 2, True)
        look_at.assert_not_called()


def test_a_call_that_cannot_start_the_thread_harms_no_later_one() -> None:
    with mock.patch("threading.Thread.start", side_effect=RuntimeError("can't start new thread")):
        check.assertRaisesRegex(RuntimeError, "new thread", permits.acquire, "gpu", limit=1)
    permits.acquire("gpu", limit=1).release()


def test_a_child_with_the_process_id_of_an_ancestor_inherits_nothing() -> None:
    lease = permits.acquire("gpu", limit=1)
    permitd._log._pending.add("a warning that another thread is writing")
    with mock.patch("os.getpid", return_value=os.getpid()):
        if not (child := os.fork()):
            lease.release()
            permits.acquire("cpu", limit=1).release()
            os._exit(len(permitd._log._pending))
    check.assertEqual(os.waitpid(child, 0)[1], 0)
    check.assertTrue(is_taken("gpu"))


def frozen_time(monotonic):
    """Stops the clocks that freezegun stops."""
    return mock.patch.multiple(time, monotonic=lambda: monotonic, time=lambda: 1e9, perf_counter=lambda: 0.0)


def test_frozen_time_stops_no_timeout_and_no_tick() -> None:
    permits.acquire("gpu", limit=1, ttl="1h")
    for monotonic in (0.0, 1e10):
        with frozen_time(monotonic):
            check.assertRaises(permitd.NoPermit, permits.acquire, "gpu", wait=1, timeout=1)
            check.assertRaises(ConnectionError, permitd.Client(os.environ["DEAD_URL"]).acquire, "gpu", wait=0.3)
    with mock.patch.object(permitd._connection.Connection, "tick") as tick:
        await_equal("the ticks go on", lambda: tick.called, True)


async def test_frozen_time_stops_no_timeout_and_no_tick_in_asyncio() -> None:
    with frozen_time(1e10):
        await async_permits.acquire("gpu", limit=1, ttl="1h")
        with check.assertRaises(permitd.NoPermit):
            await async_permits.acquire("gpu", wait=1, timeout=1)
        with check.assertRaises(ConnectionError):
            await permitd.AsyncClient(os.environ["DEAD_URL"]).acquire("gpu", wait=0.3)
    ticked = asyncio.Event()
    with mock.patch.object(permitd._connection.Connection, "tick", lambda *_: ticked.set()):
        await ticked.wait()


def test_true_is_no_duration_and_no_amount_but_false_only_tries() -> None:
    refused = functools.partial(check.assertRaisesRegex, TypeError, "True")
    for option in ("wait", "timeout", "ttl", "stay"):
        for call in (permits.acquire, permits.consume, permits.holding):
            refused(call, "gpu", limit=1, **{option: True})
    for option in ("wait", "unavailable_after"):
        refused(permitd.Limiter, permits, "search", rate="1/h", **{option: True})
    with permits.acquire("gpu", limit=1) as lease:
        refused(lease.backoff, True)
        refused(lease.settle, tokens=True)
        check.assertRaises(permitd.NoPermit, permits.acquire, "gpu", wait=False)


def test_an_interrupt_ends_a_call_that_has_reached_no_server() -> None:
    interrupt_once = functools.cache(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1))
    signal.signal(signal.SIGUSR1, signal.default_int_handler)
    with check.assertRaises(KeyboardInterrupt):
        permitd.Client(os.environ["DEAD_URL"]).acquire("gpu", on_waiting=lambda _: interrupt_once())


@contextlib.contextmanager
def interrupt_in(function, step):
    """Raises TimeoutError, as a handler of SIGALRM may, in the step-th Python function that function calls.
    The list that it yields is empty if there are fewer."""
    raised, calls = [], iter(range(1000))

    def trace(frame, *_):
        callers = (caller.f_code for caller, _ in traceback.walk_stack(frame.f_back))
        if function.__code__ in callers and "permitd" in frame.f_code.co_filename and next(calls) == step:
            raised.append(frame.f_code.co_name)
            raise TimeoutError

    sys.settrace(trace)
    try:
        with contextlib.suppress(TimeoutError):
            yield raised
    finally:
        sys.settrace(None)


async def test_an_interrupt_while_a_block_begins_or_ends_releases_the_lease() -> None:
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
    sys.unraisablehook = lambda _: None  # The interrupt may hit a generator that is being closed.
    for function in (permitd.Lease.__enter__, permitd.Lease.__exit__):
        for step in range(1000):
            with interrupt_in(function, step) as raised, permits.acquire("gpu", limit=1, wait=60):
                pass
            if not raised:
                break
        check.assertGreater(step, 2, function)
    for function in (permitd.AsyncLease.__aenter__, permitd.AsyncLease.__aexit__):
        with interrupt_in(function, 0) as raised:
            async with async_permits.acquire("gpu", wait=60):
                pass
        check.assertTrue(raised, function)
    await async_permits.acquire("gpu", wait=60)


if inspect.iscoroutine(result := globals()[sys.argv[1]]()):
    asyncio.run(result)
