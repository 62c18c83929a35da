"""DjangoMiddleware in the test clients, and in those endings of a request of which Django tells a middleware little."""

import asyncio
import gc
import threading

import django
import permitd
import pytest
from django.conf import settings
from django.core.handlers.asgi import ASGIHandler
from django.http import HttpResponse, StreamingHttpResponse
from django.test import AsyncClient, Client, override_settings
from django.urls import path
from django.utils.decorators import async_only_middleware
from support import PATIENCE, ASGICall, StalledCall, assert_refusal, await_equal, await_equal_async, in_use, left

MIDDLEWARE = ["permitd.DjangoMiddleware"]
settings.configure(ALLOWED_HOSTS=["*"], MIDDLEWARE=MIDDLEWARE, ROOT_URLCONF=__name__)
django.setup()

# As in an application, the limiters are older than each test's server.
exports = permitd.Limiter(permitd.Client(), "export", concurrency=1, rate="2/h")
async_exports = permitd.AsyncLimiter(permitd.AsyncClient(), "export", concurrency=1, rate="2/h")
chats = permitd.Limiter(permitd.Client(), "chat", concurrency=1, rate="1000/365d")
has_started, may_end = threading.Event(), threading.Event()
unsettled = []


@pytest.fixture(autouse=True)
def reset_events():
    has_started.clear()
    may_end.clear()


def plain(request):
    exports.admit("anna")
    return HttpResponse("ok")


def slow(request):
    exports.admit("anna")
    has_started.set()
    may_end.wait(PATIENCE)
    return HttpResponse("ok")


def stream(request):
    exports.admit("anna")
    return StreamingHttpResponse(str(1 // n) for n in (1, int(request.method == "GET")))  # A POST fails half-way.


async def awaiting(request):
    await async_exports.admit("anna")
    return HttpResponse("ok")


async def forgetting(request):
    permitd.AsyncLimiter(permitd.AsyncClient(), "search", rate="1/h").admit("anna")
    return HttpResponse("ok")


def chat(request):
    unsettled.append(chats.admit("anna", cost=800))
    return StreamingHttpResponse(iter(["hello", "world"]))


async def async_chat(request):
    async def words():
        yield "hello"

    unsettled.append(await asyncio.to_thread(chats.admit, "anna", cost=800))
    if request.method == "GET":
        await asyncio.Event().wait()
    return StreamingHttpResponse(words())


urlpatterns = [path(view.__name__, view) for view in (plain, slow, stream, awaiting, forgetting, chat, async_chat)]


@async_only_middleware
def stalling(get_response):
    async def middleware(request):
        response = await get_response(request)
        has_started.set()
        await asyncio.Event().wait()
        return response

    return middleware


def replacing(get_response):
    """Is sync only, so under ASGI it makes the middlewares inside it run in a thread."""
    return lambda request: HttpResponse("replaced", status=get_response(request).status_code)


def limiting(get_response):
    searches = permitd.Limiter(permitd.Client(), "search", rate="1/h")

    def middleware(request):
        searches.admit("anna")
        return HttpResponse("ok")

    return middleware


@async_only_middleware
def limiting_async(get_response):
    searches = permitd.AsyncLimiter(permitd.AsyncClient(), "search", rate="1/h")

    async def middleware(request):
        await searches.admit("anna")
        return HttpResponse("ok")

    return middleware


def limiting_with_own_500(get_response):
    limit = limiting(get_response)

    def middleware(request):
        try:
            return limit(request)
        except Exception:
            return HttpResponse("sorry", status=500)

    return middleware


@pytest.mark.parametrize("client", [Client, AsyncClient])
@pytest.mark.parametrize(
    "middleware",
    [
        [*MIDDLEWARE, f"{__name__}.limiting"],
        [*MIDDLEWARE, f"{__name__}.limiting_with_own_500"],
        [f"{__name__}.limiting", *MIDDLEWARE],
        [f"{__name__}.limiting_async", *MIDDLEWARE],
    ],
)
def test_a_refusal_in_a_middleware_is_a_429_in_any_order(client, middleware):
    async def get_async():
        return [await client().get("/") for _ in range(2)]

    with override_settings(MIDDLEWARE=middleware):
        success, refusal = [client().get("/") for _ in range(2)] if client is Client else asyncio.run(get_async())

    assert success.status_code == 200
    assert_refusal(refusal)


@pytest.mark.parametrize("outer", [[], [f"{__name__}.replacing"]])
@pytest.mark.parametrize("client", [Client, AsyncClient])
@pytest.mark.parametrize("url", ["/plain", "/awaiting"])
def test_a_test_client_gets_a_refusal_and_releases(client, url, outer):
    async def get_async():
        responses = [await client().get(url) for _ in range(3)]
        await await_equal_async(lambda: in_use("export/anna"), 0)
        return responses

    with override_settings(MIDDLEWARE=outer + MIDDLEWARE):
        responses = [client().get(url) for _ in range(3)] if client is Client else asyncio.run(get_async())

    assert [response.status_code for response in responses] == [200, 200, 429]
    await_equal(lambda: in_use("export/anna"), 0)


def test_the_test_client_holds_a_permit_until_a_stream_is_read():
    response = Client().get("/stream")
    assert Client().get("/plain").status_code == 429

    assert response.getvalue() == b"11"
    await_equal(lambda: in_use("export/anna"), 0)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_missing_await_gives_500():
    response = Client(raise_request_exception=False).get("/forgetting")

    assert response.status_code == 500
    assert "never awaited" in str(response.exc_info[1])


@pytest.fixture
def without_collector():
    """Keeps the collector from releasing a permit that the middleware has missed."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("outer", [[], [f"{__name__}.replacing"]])
def test_a_plain_view_keeps_its_permit_after_a_disconnect(outer, without_collector):
    async def main():
        call = ASGICall(ASGIHandler(), "/slow")
        await await_equal_async(has_started.is_set, True)
        call.leave()
        with pytest.raises(permitd.NoPermit):
            await permitd.AsyncClient().acquire("export/anna", wait=0.3)
        may_end.set()
        await call.body()
        await await_equal_async(lambda: in_use("export/anna"), 0)

    with override_settings(MIDDLEWARE=outer + MIDDLEWARE):
        asyncio.run(main())


@pytest.mark.parametrize("url", ["/plain", "/awaiting"])
def test_a_disconnect_during_an_outer_middleware_releases(url, without_collector):
    async def main():
        call = ASGICall(ASGIHandler(), url)
        await await_equal_async(has_started.is_set, True)
        assert in_use("export/anna") == 1
        call.leave()
        await await_equal_async(lambda: in_use("export/anna"), 0)

    with override_settings(MIDDLEWARE=[f"{__name__}.stalling", *MIDDLEWARE]):
        asyncio.run(main())


@pytest.mark.filterwarnings("ignore:StreamingHttpResponse must consume")
def test_a_plain_stream_that_fails_under_asgi_releases(without_collector):
    async def main():
        with pytest.raises(ZeroDivisionError):
            await ASGICall(ASGIHandler(), "/stream").body()
        await await_equal_async(lambda: in_use("export/anna"), 0)

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:StreamingHttpResponse must consume")
def test_a_plain_stream_under_asgi_holds_its_permit_until_it_is_sent(without_collector):
    class SlowReader(ASGICall):
        async def send(self, message):
            if message.get("body") and not self.sent:  # Django has read the whole body by now.
                self.sent.append(message)
                with pytest.raises(permitd.NoPermit):
                    await permitd.AsyncClient().acquire("export/anna", wait=0.3)

    async def main():
        assert await SlowReader(ASGIHandler(), "/stream", method="GET").body() == b"1"
        await await_equal_async(lambda: in_use("export/anna"), 0)

    asyncio.run(main())


@pytest.mark.parametrize("url", ["/plain", "/awaiting"])
def test_a_response_that_cannot_be_sent_releases(url):
    class Unsendable(ASGICall):
        async def send(self, message):
            raise OSError("the caller has left")

    def in_use_after_collection():
        gc.collect()
        return in_use("export/anna")

    async def main():
        with pytest.raises(OSError, match="has left"):
            await Unsendable(ASGIHandler(), url).body()
        await await_equal_async(in_use_after_collection, 0)

    asyncio.run(main())


def assert_a_late_settle_counts():
    assert left(chats, "chat") == {"requests": 200}
    unsettled.pop().settle(100)
    await_equal(lambda: left(chats, "chat"), {"requests": 900})


def test_a_stream_that_wsgi_closes_early_can_be_settled_afterwards():
    response = Client().get("/chat")
    assert next(response.streaming_content) == b"hello"

    response.close()

    assert_a_late_settle_counts()


@pytest.mark.parametrize(("method", "messages"), [("GET", 0), ("POST", 2)], ids=["in the view", "in the body"])
def test_a_hang_up_under_asgi_can_be_settled_afterwards(method, messages, without_collector):
    async def main():
        call = StalledCall(ASGIHandler(), "/async_chat", method=method)
        await await_equal_async(lambda: (len(unsettled), len(call.sent)), (1, messages))
        call.leave()
        await call.body()

    asyncio.run(main())

    assert_a_late_settle_counts()
