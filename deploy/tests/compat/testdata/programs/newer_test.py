"""The calls that the Python client for older runtimes lacks. It takes the arguments of client_test.py."""

import importlib
import sys
import time
from wsgiref.types import StartResponse, WSGIEnvironment

sys.path.insert(0, sys.argv[2])
permitd = importlib.import_module("permitd")

client = permitd.Client(sys.argv[1])

with client.acquire("a-python", limit=1), client.acquire_any(["a-python", "b-python"], limit=1) as lease:
    assert lease.semaphore == "b-python", lease

lease = client.acquire("once-python", limit=1, key="once")
lease.mark_finished()
lease.release()
try:
    client.acquire("once-python", limit=1, key="once")
    raise AssertionError("a finished job ran again")
except permitd.Problem as problem:
    assert problem.kind == "lease_released", problem

members = permitd.Limiter(client, "member-python", rate="5/300d")
companies = permitd.Limiter(client, "company-python", rate="1/300d")


def route(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    """A member's calls also count for the company, whose refusal refunds the member."""
    members.admit("anna", also={companies: "acme"})
    start_response("200 OK", [])
    return [b"answer"]


statuses = []
for _ in range(2):
    body = permitd.WSGIMiddleware(route)({"REQUEST_METHOD": "GET"}, lambda status, *_: statuses.append(status[:3]))
    list(body)
    if hasattr(body, "close"):  # WSGI makes this method optional.
        body.close()
assert statuses == ["200", "429"], statuses
while members.balances("anna")["requests"].remaining != 4:
    time.sleep(0.01)
