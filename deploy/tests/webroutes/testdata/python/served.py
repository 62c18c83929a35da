"""The applications of test_servers.py. Each function makes one, so that a web server imports only its framework.

A route creates the file "started" in its working directory, and runs until the file "may_end" appears there.
"""

import asyncio
import gc
import time
from pathlib import Path

import permitd

gc.disable()  # The collector would release a permit that a middleware has missed.

exports = permitd.Limiter(permitd.Client(), "export", concurrency=1)
urlpatterns = []


def export():
    exports.admit("anna")
    Path("started").touch()
    while not Path("may_end").exists():
        time.sleep(0.005)


def noting_cancellation(app):
    """Creates the file "cancelled" when the web server cancels a request. Django hides that from outer code."""
    watchers = []

    async def watch(request):
        while not (request.cancelling() or request.done()):
            await asyncio.sleep(0.005)
        Path("cancelled").touch()

    async def noting(scope, receive, send):
        if scope["type"] == "http":
            watchers.append(asyncio.create_task(watch(asyncio.current_task())))
        await app(scope, receive, send)

    return noting


def fastapi():
    from fastapi import FastAPI

    app = FastAPI()
    app.add_middleware(permitd.ASGIMiddleware)
    app.get("/")(export)
    return noting_cancellation(app)


def sync_only(get_response):
    """Makes Django run the middlewares inside it in a thread."""
    return lambda request: get_response(request)


def django(*outer_middlewares):
    from django.conf import settings
    from django.core.asgi import get_asgi_application
    from django.http import HttpResponse
    from django.urls import path

    middlewares = [*outer_middlewares, "permitd.DjangoMiddleware"]
    settings.configure(ALLOWED_HOSTS=["*"], MIDDLEWARE=middlewares, ROOT_URLCONF=__name__)
    urlpatterns.append(path("", lambda request: HttpResponse(export())))
    return noting_cancellation(get_asgi_application())


def wsgi():
    def application(environ, start_response):
        export()
        start_response("200 OK", [])
        return [b"ok"]

    return permitd.WSGIMiddleware(application)
