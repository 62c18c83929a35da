"""A service for gunicorn (wsgi) and uvicorn (asgi) that counts its own work, and works on when a caller leaves."""

import asyncio
import threading
import time
from typing import Any

from flask import Flask

lock = threading.Lock()
active = most = done = 0
wsgi = Flask(__name__)


@wsgi.post("/report/")
def report() -> str:
    global active, most, done
    with lock:
        active += 1
        most = max(most, active)
    time.sleep(0.4)
    with lock:
        active -= 1
        done += 1
    return "done"


@wsgi.get("/health")
def health() -> str:
    return f"{most} {done}"


async def asgi(scope: Any, _receive: Any, send: Any) -> None:
    text = health() if scope["path"] == "/health" else await asyncio.to_thread(report)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": text.encode()})
