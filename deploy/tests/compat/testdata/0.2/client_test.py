"""A program written for the Python client of release 0.2. Arguments: the server's URL, and the client's directory."""

import importlib
import sys
import time

sys.path.insert(0, sys.argv[2])
permitd = importlib.import_module("permitd")

client = permitd.Client(sys.argv[1])
with client.acquire("python", limit=2, permits=2, ttl="12s") as lease:
    assert list(lease.slots) == [0, 1], lease.slots
    try:
        client.acquire("python", wait=0)
        raise AssertionError("granted beyond the limit")
    except permitd.Problem as problem:
        assert problem.kind == "no_permit", problem
    end = time.monotonic() + lease.validity()
    while time.monotonic() + lease.validity() < end + 1:  # until a renewal arrives
        lease.check()
        time.sleep(0.05)
with client.acquire("python", permits=2) as second:
    assert second.fence > lease.fence
