"""What the cases of this folder have in common. Each has a new server from the fixture permitd_url."""

import asyncio
import json
import os
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any

import permitd

PATIENCE = 60


def status(semaphore: str) -> dict[str, Any]:
    url = f"{os.environ['PERMITD_URL']}/v1/semaphores/{urllib.parse.quote(semaphore, safe='')}"
    with urllib.request.urlopen(url, timeout=PATIENCE) as answer:
        return json.load(answer)["status"]


def in_use(semaphore: str) -> int:
    return status(semaphore)["in_use"]


def await_equal(read: Callable[[], object], want: object) -> None:
    deadline = time.monotonic() + PATIENCE
    while (got := read()) != want:
        assert time.monotonic() < deadline, f"got {got!r} for {PATIENCE} s, want {want!r}"
        time.sleep(0.005)


async def await_equal_async(read: Callable[[], object], want: object) -> None:
    await asyncio.to_thread(await_equal, read, want)


def in_request(work):
    """Runs work as the route of a request, and returns its result once the response has ended."""
    results = []

    def application(environ, start_response):
        results.append(work())
        start_response("200 OK", [])
        return []

    list(permitd.WSGIMiddleware(application)({"REQUEST_METHOD": "GET"}, lambda *_: None))
    return results[0]


def left(limiter, name):
    """Returns anna's balances once her lease has ended."""
    await_equal(lambda: in_use(f"{name}/anna"), 0)
    return {budget: balance.remaining for budget, balance in limiter.balances("anna").items()}


def status_of(admit):
    try:
        admit()
    except permitd.Refused as refused:
        return refused.status, sorted(refused.headers)
    return 200


def assert_refusal(response: Any) -> None:
    """Checks the response of any test client to a user whose rate of 1/h is used up."""
    body = response.content if hasattr(response, "content") else response.data
    assert (response.status_code, json.loads(body)) == (429, {"title": "Too Many Requests", "status": 429})
    assert response.headers["Content-Type"] == "application/problem+json"
    assert response.headers["Content-Length"] == str(len(body))
    assert response.headers["RateLimit-Policy"] == '"requests";q=1;w=3600'
    assert int(response.headers["Retry-After"]) > 3000


class ASGICall:
    """Plays the web server for one request, so that a test decides when its body and its disconnect arrive."""

    def __init__(self, app: Any, path: str, *pieces: bytes, **fields: Any) -> None:
        self.inbox: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        for piece in pieces:
            self.inbox.put_nowait({"type": "http.request", "body": piece, "more_body": True})
        self.inbox.put_nowait({"type": "http.request"})
        self.sent: list[dict[str, Any]] = []
        scope = {"type": "http", "method": "POST", "path": path, "query_string": b"", "headers": [], **fields}
        self.task = asyncio.create_task(app(scope, self.inbox.get, self.send))

    async def send(self, message: dict[str, Any]) -> None:
        self.sent.append(message)

    def leave(self) -> None:
        self.inbox.put_nowait({"type": "http.disconnect"})

    async def body(self) -> bytes:
        await asyncio.wait_for(self.task, PATIENCE)
        return b"".join(message.get("body", b"") for message in self.sent)


class StalledCall(ASGICall):
    """A caller that reads no further than the first piece."""

    async def send(self, message: dict[str, Any]) -> None:
        await super().send(message)
        if message.get("body"):
            await asyncio.Event().wait()
