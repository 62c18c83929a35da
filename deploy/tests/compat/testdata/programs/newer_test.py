"""The calls that the Python client for older runtimes lacks. It takes the arguments of client_test.py."""

import importlib
import sys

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
