"""A FastAPI route with a rate for each user. LIMITER_URL is permitd's URL, or a redis:// URL for slowapi.

With NO_HEADERS, slowapi sends no headers about the limit."""

import os

import permitd
import slowapi  # type: ignore[import-not-found]
from fastapi import FastAPI, Request
from fastapi.responses import PlainTextResponse

URL = os.environ["LIMITER_URL"]
RATE, PEER_RATE = ("1/h", "1/hour") if "ONE_AN_HOUR" in os.environ else ("1000000/m", "1000000/minute")
app = FastAPI()


async def search_with_permitd(request: Request) -> PlainTextResponse:
    await searches.admit(request.headers["x-user"])
    return PlainTextResponse("ok")


async def search_with_slowapi(request: Request) -> PlainTextResponse:
    return PlainTextResponse("ok")


if URL.startswith("redis:"):
    limiter = slowapi.Limiter(
        key_func=lambda request: request.headers["x-user"],
        storage_uri=URL,
        headers_enabled="NO_HEADERS" not in os.environ,
    )
    app.state.limiter = limiter
    app.add_exception_handler(slowapi.errors.RateLimitExceeded, slowapi._rate_limit_exceeded_handler)
    app.get("/search")(limiter.limit(PEER_RATE)(search_with_slowapi))
else:
    searches = permitd.AsyncLimiter(permitd.AsyncClient(URL), "search", rate=RATE)
    app.add_middleware(permitd.ASGIMiddleware)
    app.get("/search")(search_with_permitd)
