"""The limited routes of limiters.go, as an ASGI application without a framework. LIMITER_URL is permitd's URL."""

import os
from typing import Any

import permitd

permits = permitd.AsyncClient(os.environ["LIMITER_URL"])
searches = permitd.AsyncLimiter(permits, "search", rate="1000000/m", unavailable_after=60)
chats = permitd.AsyncLimiter(permits, "chat", rate="1000000000/m", concurrency=100, unavailable_after=60)


async def routes(scope: Any, receive: Any, send: Any) -> None:
    user = dict(scope["headers"])[b"x-user"].decode()
    if scope["path"] == "/search":
        await searches.admit(user)
    else:
        admission = await chats.admit(user, cost=800)
        admission.settle(100)
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"2")]})
    await send({"type": "http.response.body", "body": b"ok"})


app = permitd.ASGIMiddleware(routes)
