"""A Flask route with a rate for each user. LIMITER_URL is permitd's URL, or a redis:// URL for Flask-Limiter."""

import os

import flask_limiter  # type: ignore[import-not-found]
import permitd
from flask import Flask, request

URL = os.environ["LIMITER_URL"]
RATE, PEER_RATE = ("1/h", "1/hour") if "ONE_AN_HOUR" in os.environ else ("1000000/m", "1000000/minute")
app = Flask(__name__)


def search_with_permitd() -> str:
    searches.admit(request.headers["x-user"])
    return "ok"


def search_with_flask_limiter() -> str:
    return "ok"


if URL.startswith("redis:"):
    limiter = flask_limiter.Limiter(lambda: request.headers["x-user"], app=app, storage_uri=URL, headers_enabled=True)
    app.get("/search")(limiter.limit(PEER_RATE)(search_with_flask_limiter))
else:
    searches = permitd.Limiter(permitd.Client(URL), "search", rate=RATE)
    permitd.init_flask(app)
    app.get("/search")(search_with_permitd)
