"""A route with a released Python limiter. It takes the arguments of client_test.py."""

import importlib
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from wsgiref.types import StartResponse, WSGIEnvironment

sys.path.insert(0, sys.argv[2])
permitd = importlib.import_module("permitd")

client = permitd.Client(sys.argv[1])
chats = permitd.Limiter(client, "chat-python", rate="1000/300d", concurrency=1)


def route(environ: WSGIEnvironment, start_response: StartResponse) -> Iterator[bytes]:
    """Pays 1, and then an estimate, which it settles as 100."""
    chats.admit("anna")
    chats.admit("anna", cost=int(environ["QUERY_STRING"])).settle(100)
    start_response("200 OK", [])
    return iter([b"an ", b"answer"])


@contextmanager
def chat(estimate: int) -> Iterator[str]:
    """Yields the status of a request, whose response is under way until the block ends."""
    statuses = []
    environ = {"REQUEST_METHOD": "POST", "QUERY_STRING": str(estimate)}
    body = permitd.WSGIMiddleware(route)(environ, lambda status, *_: statuses.append(status))
    next(iter(body))
    yield statuses[0][:3]
    if hasattr(body, "close"):  # WSGI makes this method optional.
        body.close()


def remaining() -> int:
    return chats.balances("anna")["requests"].remaining


with chat(800) as first, chat(1) as second:
    assert (first, second) == ("200", "429"), (first, second)
while remaining() != 899:  # The release reports the real cost.
    time.sleep(0.01)

with chat(950) as status:
    assert status == "429", status
assert chats.reset("anna") and remaining() == 1000
