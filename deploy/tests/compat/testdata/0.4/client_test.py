"""A program written for the Python client of release 0.4. Arguments: the server's URL, and the client's directory."""

import importlib
import sys

sys.path.insert(0, sys.argv[2])
permitd = importlib.import_module("permitd")

client = permitd.Client(sys.argv[1])
first = client.consume("metered-python", cost={"tokens": 80}, key="first")
assert first.budgets["tokens"].remaining == 20, first
assert client.consume("metered-python", cost={"tokens": 80}, key="first").repeated
try:
    client.consume("metered-python", cost={"tokens": 80})
    raise AssertionError("charged beyond the budget")
except permitd.Problem as problem:
    assert problem.kind == "no_permit", problem
with client.acquire("metered-python", cost={"tokens": 20}, timeout=60, release_on_disconnect=True) as lease:
    lease.check()
