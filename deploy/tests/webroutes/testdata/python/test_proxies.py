"""The manual's lines for reverse proxies find the caller's address, and ignore what the caller has claimed."""

import asyncio
import re
import types
from pathlib import Path

import uvicorn
from django.http.request import HttpHeaders
from flask import Flask, request
from werkzeug.middleware.proxy_fix import ProxyFix

MANUAL = (Path(__file__).parents[5] / "web/docs/web-routes.md").read_text()
CALLER, PROXY = "192.0.2.7", "10.0.0.1"
# The caller has sent the first address, and the proxy has appended the second.
FORWARDED = f"198.51.100.1, {CALLER}"


def in_manual(pattern):
    return re.search(f"`({pattern})`", MANUAL)[1]


def test_uvicorn():
    clients = []

    async def app(scope, receive, send):
        clients.append(scope["client"][0])

    trusted = in_manual("--forwarded-allow-ips [^`]+").split()[1]
    config = uvicorn.Config(app, forwarded_allow_ips=trusted, log_config=None, ws="none")
    config.load()
    scope = {"type": "http", "client": (PROXY, 1), "headers": [(b"x-forwarded-for", FORWARDED.encode())]}
    asyncio.run(config.loaded_app(scope, None, None))

    assert clients == [CALLER]


def test_flask():
    app = Flask(__name__)
    app.get("/")(lambda: request.remote_addr)

    exec(in_manual("app.wsgi_app = ProxyFix[^`]+"), {"app": app, "ProxyFix": ProxyFix})

    assert app.test_client().get("/", headers={"X-Forwarded-For": FORWARDED}).text == CALLER


def test_django():
    proxied = types.SimpleNamespace(headers=HttpHeaders({"HTTP_X_FORWARDED_FOR": FORWARDED}))

    assert eval(in_manual(r"request\.headers[^`]+"), {"request": proxied}) == CALLER
