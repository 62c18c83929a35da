"""Runs testdata/window_cases.txt against the Python library, with a fake clock and a fake WebSocket. It prints nothing
if all is well."""

import asyncio
import json
import math
import os
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "../../clients/python"))

clock_ms = 1_000_000
time.clock_gettime = lambda _: clock_ms / 1000

import permitd  # noqa: E402 (The library chooses its clock when it is imported.)
from permitd._connection import REQUIRED_FEATURES  # noqa: E402
from permitd._servers import Servers  # noqa: E402

# The server's clock is this far ahead of the client's.
CLOCK_AHEAD_MS = 3_600_000


class FrozenLoop(asyncio.SelectorEventLoop):
    """No case reaches a timer, and real time must not either."""

    def time(self):
        return 0


class Case:
    """Plays the WebSocket of a server."""

    subprotocol = "permitd.v1"

    def __init__(self):
        self.client = permitd.AsyncClient("http://127.0.0.1:1")
        self.inbox = asyncio.Queue()
        self.sent = []
        self.tasks = []
        # refs has the ref of each request that was sent.
        self.refs = []
        self.marker_sent_at = 0
        self.watched = None
        self.watched_ref = ""
        self.options = {}

    async def send(self, text):
        self.sent.append(json.loads(text))

    async def recv(self, decode):
        return json.dumps(await self.inbox.get())

    def receive(self, **message):
        self.inbox.put_nowait({name: value for name, value in message.items() if value is not None})

    def call(self, semaphore="db", wait=86_400_000, timeout=0):
        call = self.client.acquire(semaphore, wait=int(wait) / 1000, timeout=int(timeout) / 1000 or None, **self.options)
        self.tasks.append(asyncio.ensure_future(call))
        return self.tasks[-1]

    async def connect(self, round_trip):
        """A call opens the connection, and leaves before it is sent."""

        async def dial(*_):
            return self

        Servers.connect = dial
        self.call()
        await settle()
        self.tasks[-1].cancel()
        await settle()
        self.receive(type="welcome", features=REQUIRED_FEATURES)
        await settle()
        read_at = clock_ms + CLOCK_AHEAD_MS
        await self.after(round_trip)
        self.receive(type="pong", ref="ping", clock_ms=read_at)

    async def after(self, millis):
        global clock_ms
        clock_ms += int(millis)

    async def priority(self, points):
        self.options = {"priority": int(points)}

    async def calls(self, count, timeout=0):
        for _ in range(int(count)):
            self.call(timeout=timeout)

    async def leave(self):
        task = self.call()
        await settle()
        task.cancel()

    async def read(self, number):
        self.receive(type="waiting", ref=self.refs[int(number) - 1], ahead=10, ahead_total=10)

    async def pong(self, millis, read_delay):
        await self.after(self.marker_sent_at + int(millis) - clock_ms)
        read_at = None if read_delay == "-" else self.marker_sent_at + int(read_delay) + CLOCK_AHEAD_MS
        self.receive(type="pong", ref="marker", clock_ms=read_at)

    async def watch(self, wait, timeout):
        self.watched = self.call("watched", wait, timeout)

    async def waiting(self, ahead, total):
        self.receive(type="waiting", ref=self.watched_ref, ahead=int(ahead), ahead_total=int(total))

    async def refuse(self, kind):
        self.receive(type="refused", ref=self.watched_ref, status=409, kind=kind)

    def effects(self):
        """Describes what the client has done since the last call."""
        requests = [m for m in self.sent if m["type"] == "acquire"]
        effects = {"requests": len(requests), "markers": sum(m["ref"] == "marker" for m in self.sent)}
        self.sent.clear()
        self.refs += [m["ref"] for m in requests]
        if effects["markers"]:
            self.marker_sent_at = clock_ms
        for m in requests:
            if m["semaphore"] == "watched":
                self.watched_ref = m["ref"]
                # The library rounds up, so the error of a float can add a millisecond.
                effects["wait"] = math.floor(int(m["wait"].removesuffix("ms")) / 2) * 2
        if self.watched and self.watched.done():
            effects["fails"] = self.watched.exception().kind
        return " ".join(f"{name}={value}" for name, value in effects.items() if value)


async def settle():
    """Lets the library's tasks do all that they can."""
    for _ in range(10):
        await asyncio.sleep(0)


async def main():
    cases = []  # The garbage collector must not end the calls of a finished case.
    for text in (Path(__file__).parent / "testdata/window_cases.txt").read_text().split("\n== ")[1:]:
        name, *lines = text.strip().splitlines()
        cases.append(Case())
        for number, line in enumerate(lines, 1):
            step, _, want = (part.strip() for part in line.partition("=>"))
            verb, *args = step.split()
            await getattr(cases[-1], verb)(*args)
            await settle()
            if (got := cases[-1].effects()) != want:
                print(f"{name}: step {number}, {step}: got {got!r}, want {want!r}")
                break
    sys.stdout.flush()
    os._exit(0)  # The open calls would wait for a server.


FrozenLoop().run_until_complete(main())
