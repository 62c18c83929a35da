"""The middlewares for ASGI and WSGI. Each answers Refused, adds the limiters' headers, and holds their permits."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from http.client import responses
from typing import Any

from ._response import Refused, Response, answer_to, current_response

# READ_AHEAD_MAX is how many pieces of an upload are read while its request waits.
READ_AHEAD_MAX = 16
# TRY_AGAIN_LATER is a close code of WebSocket.
TRY_AGAIN_LATER = 1013

Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]


class ASGIMiddleware:
    """Lets the routes of an ASGI application use limiters. In FastAPI and Starlette:

        app.add_middleware(permitd.ASGIMiddleware)

    It answers Refused and adds the RateLimit headers. It holds a request's permits until the application returns,
    which is after a streamed body and after background tasks. A mounted application needs the middleware too.
    Add it before CORSMiddleware, so that refusals get those headers. A refused WebSocket handshake gets 403."""

    def __init__(self, app: Callable[..., Awaitable[None]]) -> None:
        self.app = app

    async def __call__(self, scope: Any, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            return await self.app(scope, receive, send)
        response = _ASGIResponse(receive, send)
        token = current_response.set(response)
        try:
            await self.app(scope, response.receive, response.send)
        except Refused as refused:
            if scope["type"] == "websocket":
                return await send({"type": "websocket.close", "code": TRY_AGAIN_LATER})
            if response.has_begun:
                raise
            body, status, headers = answer_to(refused)
            await response.send({"type": "http.response.start", "status": status, "headers": _encode(headers.items())})
            await response.send({"type": "http.response.body", "body": body})
        finally:
            response.end()
            response.stop_reading()
            current_response.reset(token)


class _ASGIResponse(Response):
    """Stands between the application and the web server's receive and send."""

    def __init__(self, receive: Receive, send: Send) -> None:
        super().__init__()
        self._receive = receive
        self._send = send
        self._loop = asyncio._get_running_loop()
        # _read_ahead has the messages that the application has yet to get. Only the last one can be pending.
        self._read_ahead: deque[asyncio.Future[Any]] = deque()

    async def receive(self) -> Any:
        return await (self._read_ahead.popleft() if self._read_ahead else self._receive())

    async def send(self, message: Any) -> None:
        if message["type"] in ("http.response.start", "websocket.accept"):
            headers = list(message.get("headers") or ())
            headers += _encode(self.begin([name.decode("latin-1") for name, _ in headers]))
            message = {**message, "headers": headers}
        else:
            self.check_leases()
        await self._send(message)

    def has_caller_left(self) -> bool:
        """ASGI reports a disconnect only after the request's body. So each call reads one more message ahead."""
        if self.has_ended or self._loop is not asyncio.get_running_loop():  # A blocking Limiter asks in its own loop.
            return False
        if self._read_ahead:
            last = self._read_ahead[-1]
            if not last.done() or last.cancelled() or last.exception():
                return False
            if last.result()["type"].endswith(".disconnect"):
                return True
        if len(self._read_ahead) < READ_AHEAD_MAX:
            self._read_ahead.append(asyncio.ensure_future(self._receive()))
        return False

    def stop_reading(self) -> None:
        if self._read_ahead:
            self._read_ahead[-1].cancel()


def _encode(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.lower().encode(), value.encode()) for name, value in headers]


def init_flask(app: Any) -> None:
    """Lets the routes of a Flask application use a Limiter.

    It adds WSGIMiddleware, and an error handler for Refused. Register your own handler afterwards for another body.
    Flask's test client holds the permit of a response until that is read, closed or dropped."""
    app.register_error_handler(Refused, answer_to)
    app.wsgi_app = WSGIMiddleware(app.wsgi_app)


class WSGIMiddleware:
    """Lets the routes of a WSGI application use a Limiter. Flask has init_flask instead, and Django DjangoMiddleware.

        application = permitd.WSGIMiddleware(application)

    It adds the RateLimit headers, and holds a request's permits until the body has ended. It answers Refused unless the
    framework catches that first. Call admit before the application returns, and not in the body's generator."""

    def __init__(self, app: Callable[..., Iterable[bytes]]) -> None:
        self.app = app

    def __call__(self, environ: Any, start_response: Callable[..., Any]) -> Iterable[bytes]:
        response = Response(is_wsgi=True)

        def start(status: str, headers: list[tuple[str, str]], *args: Any, **kwargs: Any) -> Any:
            missing = response.begin(name for name, _ in headers)
            return start_response(status, [*headers, *missing], *args, **kwargs)

        token = current_response.set(response)
        try:
            body = self.app(environ, start)
        except BaseException as error:
            response.end()
            if not isinstance(error, Refused) or response.has_begun:
                raise
            text, status, headers = answer_to(error)
            start(f"{status} {responses.get(status, 'Refused')}", list(headers.items()))
            return [text]
        finally:
            current_response.reset(token)
        if response.holds_permits():
            return HeldBody(body, response)
        response.end()
        return body  # The web server can still send a file without copying it.


class HeldBody:
    """A body that releases its permits at its end. A generator would not notice a close before its first piece."""

    def __init__(self, body: Iterable[bytes], response: Response) -> None:
        self._body = body
        self._response = response

    def __iter__(self) -> Iterator[bytes]:
        try:
            for piece in self._body:
                self._response.check_leases()
                yield piece
        except Exception:  # Under ASGI, Django does not close a body that fails.
            self._response.end()
            raise
        self._response.end()

    def close(self) -> None:
        try:
            if close := getattr(self._body, "close", None):
                close()
        finally:
            self._response.end()

    def __del__(self) -> None:
        """Test clients do not close a response that is left unread."""
        self._response.end()
