"""A response that is cut short frees its permit immediately, and its estimate can still be settled once."""

import asyncio
import contextlib
import gc
import re
import subprocess

import permitd
import pytest
from fastapi import Depends, FastAPI
from fastapi.responses import StreamingResponse
from fastapi.sse import EventSourceResponse
from fastapi.testclient import TestClient
from permitd import _permit
from support import ASGICall, StalledCall, await_equal, await_equal_async, in_use, left

OPTIONS = {"rate": "1000/365d", "concurrency": 1}
ESTIMATED, SETTLED = {"requests": 200}, {"requests": 900}


@pytest.fixture(autouse=True)
def without_collector():
    """Only a test may decide when the collector closes a generator."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def chats(permitd_client):
    return permitd.Limiter(permitd_client, "chat", **OPTIONS)


@pytest.fixture
def app():
    app = FastAPI()
    app.add_middleware(permitd.ASGIMiddleware)
    return app


def start_wsgi(route):
    """Returns the result of route, and the body of its response, of which the first piece has been read."""
    results = []

    def application(environ, start_response):
        results.append(route())
        start_response("200 OK", [])
        return [b"hello", b"world"]

    body = permitd.WSGIMiddleware(application)({"REQUEST_METHOD": "GET"}, lambda *_: None)
    assert next(iter(body)) == b"hello"
    return results[0], body


def hang_up(route):
    result, body = start_wsgi(route)
    body.close()
    return result


async def hang_up_on(app, call_type=StalledCall):
    call = call_type(app, "/")
    await await_equal_async(lambda: len(call.sent) >= 2, True)
    call.leave()
    await call.body()


def await_late_warning(caplog):
    await_equal(lambda: sum("cannot settle after the release" in text for text in caplog.messages), 1)


@pytest.mark.parametrize("by_lease", [False, True])
def test_only_the_first_late_settle_counts(chats, caplog, by_lease):
    admission = hang_up(lambda: chats.admit("anna", cost=800))
    assert left(chats, "chat") == ESTIMATED

    admission.lease.settle(requests=100) if by_lease else admission.settle(100)
    admission.settle(0)

    await_equal(lambda: left(chats, "chat"), SETTLED)
    await_late_warning(caplog)


def test_a_settle_that_overtakes_the_release_counts(chats):
    hang_up(lambda: chats.admit("anna", cost=800)).settle(100)

    await_equal(lambda: left(chats, "chat"), SETTLED)


def test_each_admission_of_a_dropped_body_is_settled_by_itself(chats):
    (first, later), body = start_wsgi(lambda: (chats.admit("anna", cost=500), chats.admit("anna", cost=300)))
    del body
    assert left(chats, "chat") == ESTIMATED

    later.settle(0)
    await_equal(lambda: left(chats, "chat"), {"requests": 500})
    first.settle(100)
    await_equal(lambda: left(chats, "chat"), SETTLED)


@pytest.mark.parametrize("reason", ["ordinary end", "settled before", "time is over"])
def test_a_settle_is_too_late(chats, caplog, monkeypatch, reason):
    admission, body = start_wsgi(lambda: chats.admit("anna", cost=800))
    if reason == "ordinary end":
        list(body)
    elif reason == "settled before":
        admission.settle(800)
    else:
        monkeypatch.setattr(_permit, "LATE_SETTLE_TIME", 0)
    body.close()
    await_equal(lambda: admission.lease._channel._asked, {})  # The client keeps nothing for a settle that may come.

    admission.settle(100)

    await_late_warning(caplog)
    assert left(chats, "chat") == ESTIMATED


@pytest.mark.parametrize("command", ["revoke", "break"])
def test_a_lost_lease_is_settled_after_it_has_cut_the_response_off(chats, command):
    admission, body = start_wsgi(lambda: chats.admit("anna", cost=800))
    subprocess.run(["permitd", command, "--yes", "chat/anna", admission.lease.id], check=True)
    await_equal(lambda: bool(admission.lease.lost), True)
    with pytest.raises(permitd.LostError):
        list(body)
    assert left(chats, "chat") == ESTIMATED

    admission.settle(100)

    await_equal(lambda: left(chats, "chat"), SETTLED)


@contextlib.contextmanager
def server_on_disk(directory, address):
    command = ["permitd", "serve", "--data", directory, "--listen", address]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            yield re.search(r"http://([\d.:]+)", server.stdout.readline())[1]
        finally:
            server.kill()


@pytest.mark.parametrize("is_released_first", [True, False])
def test_a_late_settle_outlasts_a_restart_of_the_server(tmp_path, is_released_first):
    with server_on_disk(tmp_path, "127.0.0.1:0") as address:
        permits = permitd.Client(f"http://{address}")
        chats = permitd.Limiter(permits, "chat", unavailable_after="10m", **OPTIONS)
        admission, body = start_wsgi(lambda: chats.admit("anna", cost=800))
        if is_released_first:
            body.close()
            await_equal(lambda: admission.lease._channel._asked, {})

    body.close()
    admission.settle(100)

    with server_on_disk(tmp_path, address), permits:
        await_equal(lambda: chats.balances("anna")["requests"].remaining, 900)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_generator_that_the_collector_closes_settles(app, chats, is_async):
    async_chats, bodies = permitd.AsyncLimiter(permitd.AsyncClient(), "chat", **OPTIONS), []

    def words(admission):
        try:
            yield "hello"
        finally:
            admission.settle(100)

    async def async_words(admission):
        try:
            yield "hello"
        finally:
            admission.settle(100)

    @app.post("/")
    async def route():
        bodies.append((async_words if is_async else words)(await async_chats.admit("anna", cost=800)))
        return StreamingResponse(bodies[0])

    async def main():
        await hang_up_on(app)
        await await_equal_async(lambda: left(chats, "chat"), ESTIMATED)
        bodies.clear()
        await asyncio.to_thread(gc.collect)
        await await_equal_async(lambda: left(chats, "chat"), SETTLED)

    asyncio.run(main())


def test_a_blocking_generator_that_settles_its_running_total_needs_no_collector(app, chats):
    totals, bodies = [], []

    def words(admission):
        while True:
            totals.append(len(totals) + 1)
            admission.settle(totals[-1])
            yield "hello"

    @app.post("/")
    def route():
        bodies.append(words(chats.admit("anna", cost=800)))
        return StreamingResponse(bodies[0])

    asyncio.run(hang_up_on(app))

    assert left(chats, "chat") == {"requests": 1000 - totals[-1]}


@pytest.mark.parametrize("kind", [EventSourceResponse, StreamingResponse])
def test_an_async_route_with_yield_settles_without_the_collector(app, chats, kind):
    async def admit():
        return await asyncio.to_thread(chats.admit, "anna", cost=800)

    @app.post("/", response_class=kind)
    async def route(admission=Depends(admit)):  # noqa: B008
        try:
            while True:
                yield "hello"
        finally:
            admission.settle(100)

    asyncio.run(hang_up_on(app))

    await_equal(lambda: left(chats, "chat"), SETTLED)


def test_a_hang_up_behind_an_inner_middleware_can_be_settled_afterwards(chats):
    """BaseHTTPMiddleware ends the body of a caller who has left as if it were complete."""
    app, admissions = FastAPI(), []
    app.middleware("http")(lambda request, call_next: call_next(request))
    app.add_middleware(permitd.ASGIMiddleware)

    async def words():
        yield "hello"
        await asyncio.Event().wait()

    @app.post("/")
    def route():
        admissions.append(chats.admit("anna", cost=800))
        return StreamingResponse(words())

    asyncio.run(hang_up_on(app, ASGICall))
    assert left(chats, "chat") == ESTIMATED

    admissions[0].settle(100)

    await_equal(lambda: left(chats, "chat"), SETTLED)


@pytest.mark.parametrize(("divisor", "want"), [(0, SETTLED), (1, ESTIMATED)], ids=["error", "ordinary end"])
def test_only_a_stream_that_fails_can_be_settled_afterwards(app, chats, caplog, divisor, want):
    admissions = []

    @app.get("/")
    def route():
        admissions.append(chats.admit("anna", cost=800))
        return StreamingResponse(str(1 // n) for n in (1, divisor))

    TestClient(app, raise_server_exceptions=False).get("/")
    await_equal(lambda: in_use("chat/anna"), 0)

    admissions[0].settle(100)

    if divisor:
        await_late_warning(caplog)
    await_equal(lambda: left(chats, "chat"), want)
