"""ASGIMiddleware in FastAPI."""

import asyncio
from typing import Annotated

import permitd
import pytest
from fastapi import BackgroundTasks, Depends, FastAPI, Request, Response, WebSocket, WebSocketDisconnect
from fastapi.middleware.cors import CORSMiddleware
from fastapi.testclient import TestClient
from support import ASGICall, await_equal, await_equal_async, in_use, status


@pytest.fixture
def app():
    app = FastAPI()
    app.add_middleware(permitd.ASGIMiddleware)
    return app


def limiter(name="search", **options):
    return permitd.AsyncLimiter(permitd.AsyncClient(), name, **options)


def statuses(app, path, count):
    client = TestClient(app, raise_server_exceptions=False)
    return [client.get(path).status_code for _ in range(count)]


def test_without_the_middleware_a_refusal_gives_500():
    app, searches = FastAPI(), limiter(rate="1/h")

    @app.get("/")
    async def route():
        await searches.admit("anna")

    assert statuses(app, "/", 2) == [200, 500]
    with pytest.raises(permitd.Refused, match=r"app.add_middleware\(permitd.ASGIMiddleware\)"):
        TestClient(app).get("/")


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_missing_await_gives_500(app):
    searches = limiter(rate="1/h")

    @app.get("/")
    def route():
        searches.admit("anna")

    assert statuses(app, "/", 1) == [500]
    with pytest.raises(RuntimeError, match="never awaited"):
        TestClient(app).get("/")


def test_a_plain_dependency_holds_a_permit_and_settles_its_cost(app, permitd_client):
    exports = permitd.Limiter(permitd_client, "export", concurrency=1, rate="10/24h")

    def admit():
        return exports.admit("anna", cost={"requests": 5}).lease

    @app.get("/")
    def route(lease: Annotated[permitd.Lease, Depends(admit)]):
        lease.settle(requests=2)
        return in_use("export/anna")

    assert TestClient(app).get("/").json() == 1
    await_equal(lambda: in_use("export/anna"), 0)
    assert TestClient(app).get("/").headers["RateLimit"].startswith('"requests";a=3;')


def test_a_background_task_keeps_the_permit(app):
    exports, while_running = limiter("export", concurrency=1), []

    @app.get("/")
    async def route(tasks: BackgroundTasks):
        lease = (await exports.admit("anna")).lease
        tasks.add_task(lambda: while_running.append((in_use("export/anna"), lease.validity() > 0)))

    with TestClient(app) as client:
        client.get("/")
        await_equal(lambda: in_use("export/anna"), 0)

    assert while_running == [(1, True)]


def test_a_refusal_passes_other_middlewares_and_mounts():
    searches, outer, inner = limiter(rate="1/h"), FastAPI(), FastAPI()

    async def pass_on(request, call_next):
        return await call_next(request)

    for app in outer, inner:
        app.middleware("http")(pass_on)
        app.add_middleware(permitd.ASGIMiddleware)
        app.middleware("http")(pass_on)
    outer.add_middleware(CORSMiddleware, allow_origins=["*"])
    outer.mount("/v1", inner)

    @inner.get("/")
    async def route():
        await searches.admit("anna")

    with TestClient(outer, headers={"Origin": "http://example.com"}) as client:
        success, refusal = client.get("/v1/"), client.get("/v1/")

    assert success.headers.get_list("RateLimit-Policy") == ['"requests";q=1;w=3600']
    assert refusal.json() == {"title": "Too Many Requests", "status": 429}
    assert refusal.headers["Content-Type"] == "application/problem+json"
    assert refusal.headers["Access-Control-Allow-Origin"] == "*"


def test_stacked_limiters_give_the_last_headers_and_release_after_a_refusal(app):
    daily, hourly = limiter("daily", rate="50/24h", concurrency=1), limiter("hourly", rate="1/h")

    @app.get("/")
    async def route(response: Response):
        await daily.admit("anna")
        await hourly.admit("anna")
        response.headers["ratelimit"] = "the route's own"

    with TestClient(app) as client:
        success, refusal = client.get("/"), client.get("/")
        await_equal(lambda: in_use("daily/anna"), 0)

    assert success.headers.get_list("RateLimit-Policy") == ['"requests";q=1;w=3600']
    assert success.headers.get_list("RateLimit") == ["the route's own"]
    assert (refusal.status_code, refusal.headers.get_list("RateLimit-Policy")) == (429, ['"requests";q=1;w=3600'])


def test_an_application_can_answer_refusals_itself(app):
    searches = limiter(rate="1/h")
    app.add_exception_handler(permitd.Refused, lambda _, refused: Response("later", 418, refused.headers))

    @app.get("/")
    async def route():
        await searches.admit("anna")

    assert statuses(app, "/", 2) == [200, 418]


def test_a_websocket_holds_its_permit_until_it_is_closed(app):
    chats = limiter("chat", concurrency=1)

    @app.websocket("/")
    async def route(socket: WebSocket):
        await chats.admit("anna")
        await socket.accept()
        await socket.receive()

    with TestClient(app) as client:
        with client.websocket_connect("/"), pytest.raises(WebSocketDisconnect) as refusal:
            client.websocket_connect("/").__enter__()
        await_equal(lambda: in_use("chat/anna"), 0)

    assert refusal.value.code == 1013


def test_an_upload_arrives_whole_after_a_wait(app, permitd_client):
    uploads, pieces = limiter("upload", concurrency=1, wait="10m"), [b"%d," % n for n in range(40)]

    @app.post("/")
    async def route(request: Request):
        await uploads.admit("anna")
        return Response(await request.body())

    async def main():
        with permitd_client.acquire("upload/anna", limit=1):
            call = ASGICall(app, "/", *pieces)
            await await_equal_async(lambda: call.inbox.qsize() < len(pieces) - 1, True)  # The middleware reads ahead.
            assert status("upload/anna")["waiting"] == 1
        return await call.body()

    assert asyncio.run(main()) == b"".join(pieces)


def test_a_request_that_is_cancelled_while_its_thread_waits_leaks_no_permit(permitd_client):
    exports, admitted = permitd.Limiter(permitd_client, "export", concurrency=1, wait="10m"), []

    async def app(scope, receive, send):
        await asyncio.to_thread(lambda: admitted.append(exports.admit("anna")))

    async def main():
        with permitd_client.acquire("export/anna", limit=1):
            call = ASGICall(permitd.ASGIMiddleware(app), "/")
            await await_equal_async(lambda: status("export/anna")["waiting"], 1)
            call.task.cancel()
            await asyncio.wait([call.task])
        await await_equal_async(lambda: (len(admitted), in_use("export/anna")), (1, 0))

    asyncio.run(main())
