"""One WebSocket: its tasks and its frames."""

import asyncio
import contextlib
import json
import os
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed

from ._clock import now
from ._request import encode
from ._servers import LINES, explain

FRAME_MAX = 4000  # bytes of joined messages; from 4 KB, a frame counts against the user's quota of buffers
PLANNED = (1009, 1012, 1013, 4401, 4408, 4429)  # close codes after which the server keeps all leases
# A marker is the ping with which _window.py learns how far the server has read.
MARKER_REF = "marker"
MARKER = {"type": "ping", "ref": MARKER_REF}
_MARKER_TEXT = encode(MARKER)
# For a short message, json.loads spends as much time on its arguments and on white space as on parsing.
_parse = json.JSONDecoder().raw_decode


class InvalidResponse(RuntimeError):
    """The server has sent what permitd never would. That is no outage, and a retry would not help."""


def _decode(line: str) -> dict[str, Any]:
    try:
        message, end = _parse(line)
        if end == len(line) and isinstance(message, dict) and "type" in message:
            return message
    except (ValueError, RecursionError):
        pass
    raise InvalidResponse("invalid response from the server: a message is unreadable")


class Socket:
    """Connects, and reports each message and the end, until close is called."""

    def __init__(
        self,
        dial: Callable[[], Awaitable[ClientConnection]],
        on_message: Callable[[Socket, dict[str, Any]], None],
        on_end: Callable[[Socket, Exception], None],
    ) -> None:
        self.features: list[str] = []  # of the server
        self.planned = False  # the server ends the connection on purpose
        # marker_written_at is when the last marker left the outbox, where it may have waited for a busy event loop.
        self.marker_written_at = 0.0
        self.tasks: set[asyncio.Task[None]] = set()
        self._dial, self._on_message, self._on_end = dial, on_message, on_end
        self._ws: ClientConnection | None = None
        self._closed = False
        self._outbox: deque[str] = deque()
        self._wakeup = asyncio.Event()
        self._keep_running(self._read)
        self._keep_running(self._write)
        _sockets.add(self)

    def send(self, message: dict[str, Any]) -> None:
        self._outbox.append(encode(message))
        self._wakeup.set()

    def close(self) -> None:
        self._closed = True
        if self._ws:
            self._ws.transport.abort()
        self._ws = None
        for task in self.tasks:
            task.cancel()

    def disown(self) -> None:
        """Lets go of the parent's socket in a forked child: the child must neither write to it nor keep it open."""
        if self._ws and not self._ws.transport.is_closing():
            with open(os.devnull, "rb") as null:  # the socket object still owns the number, so that must stay taken
                os.dup2(null.fileno(), self._ws.transport.get_extra_info("socket").fileno(), inheritable=False)
        self._ws = None

    def _keep_running(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Starts work again if it is cancelled: asyncio.run cancels all tasks at once, while blocks still need their leases."""
        if not self._closed:
            task = asyncio.create_task(work(), name="permitd")
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)
            task.add_done_callback(lambda _: self._keep_running(work))

    async def _read(self) -> None:
        try:
            ws = self._ws = self._ws or await self._dial()
            while not self._closed:
                frame = await ws.recv(decode=True)
                for line in frame.rstrip().split("\n"):
                    message = _decode(line.strip())
                    if message["type"] == "welcome":
                        self.features = message.get("features") or []
                    elif message["type"] == "draining":
                        self.planned = True
                    self._on_message(self, message)
            self.close()  # in case that the dial outlived its cancellation
        except Exception as error:  # whatever it is, callers must hear of it
            self._fail(error)

    async def _write(self) -> None:
        try:
            while True:
                while self._ws and self._outbox:
                    with contextlib.suppress(ConnectionClosed):  # the reader notices, after the messages that came before
                        await self._ws.send(self._next_frame(self._ws.subprotocol == LINES))
                self._wakeup.clear()
                await self._wakeup.wait()
        except Exception as error:
            self._fail(error)

    def _next_frame(self, join: bool) -> str:
        frame = self._take_message()
        while self._outbox and join and len(frame) + len(self._outbox[0]) < FRAME_MAX:
            frame += "\n" + self._take_message()
        return frame

    def _take_message(self) -> str:
        text = self._outbox.popleft()
        if text == _MARKER_TEXT:
            self.marker_written_at = now()
        return text

    def _fail(self, error: Exception) -> None:
        if isinstance(error, ConnectionClosed) and error.rcvd and error.rcvd.code in PLANNED:
            self.planned = True
        if not self._closed:
            self.close()
            self._on_end(self, explain(error))


_sockets: weakref.WeakSet[Socket] = weakref.WeakSet()


def _after_fork() -> None:
    for socket in _sockets:
        socket.disown()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
