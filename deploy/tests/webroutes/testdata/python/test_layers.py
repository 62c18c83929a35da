"""A refusal reaches the caller although a layer with its own error handling has turned it into a 500."""

import asyncio
import contextlib

import bottle
import falcon
import falcon.asgi
import flask_restful
import flask_restx
import permitd
import pytest
from fastapi import FastAPI, Response
from fastapi.middleware.cors import CORSMiddleware
from fastapi.testclient import TestClient
from flask import Blueprint, Flask, request
from support import assert_refusal
from werkzeug.test import Client

CORS = "Access-Control-Allow-Origin"


def new_flask():
    app = Flask(__name__)
    permitd.init_flask(app)
    return app


def with_resources(library):
    def make(route):
        app = new_flask()
        library.Api(app).add_resource(type("Search", (library.Resource,), {"get": lambda _: route()}), "/search")
        return app

    return make


def with_a_blueprint_that_catches_all(route):
    app, blueprint = new_flask(), Blueprint("api", __name__)
    blueprint.register_error_handler(Exception, lambda _: ("sorry", 500))
    blueprint.get("/search")(route)
    app.register_blueprint(blueprint)
    return app


def with_falcon(route):
    app = falcon.App()
    app.add_sink(lambda *_: route(), "/search")
    return permitd.WSGIMiddleware(app)


def with_bottle(route):
    app = bottle.Bottle()
    app.get("/search")(route)
    return permitd.WSGIMiddleware(app)


WSGI_LAYERS = {
    "Flask-RESTful": with_resources(flask_restful),
    "Flask-RESTX": with_resources(flask_restx),
    "a blueprint": with_a_blueprint_that_catches_all,
    "Falcon": with_falcon,
    "Bottle": with_bottle,
}


@pytest.mark.parametrize("layer", WSGI_LAYERS)
def test_a_refusal_passes_a_layer_of_wsgi_and_a_crash_stays_a_500(permitd_client, layer):
    searches, users = permitd.Limiter(permitd_client, "search", rate="1/h"), iter(["anna", "anna", None])

    def route():
        searches.admit(next(users))
        return "found"

    client = Client(WSGI_LAYERS[layer](route))
    assert client.get("/search").status_code == 200
    assert_refusal(client.get("/search"))
    with contextlib.suppress(TypeError):  # Bottle passes the crash on to the test client.
        assert client.get("/search").status_code == 500


def test_a_refusal_keeps_the_cors_headers_of_the_500(permitd_client):
    searches = permitd.Limiter(permitd_client, "search", rate="1/h")
    app = with_a_blueprint_that_catches_all(lambda: searches.admit("anna").headers)

    @app.after_request
    def allow(response):
        response.headers[CORS] = "*"
        return response

    assert app.test_client().get("/search").status_code == 200
    refusal = app.test_client().get("/search")

    assert_refusal(refusal)
    assert refusal.headers[CORS] == "*"


def test_only_an_options_request_that_flask_answers_is_free(permitd_client):
    app, searches = new_flask(), permitd.Limiter(permitd_client, "search", rate="9/h")
    app.get("/search", endpoint="search")(lambda: "found")
    app.route("/own", methods=["OPTIONS"], endpoint="own")(lambda: "costly")

    @app.before_request
    def limit():
        searches.admit(request.headers.get("User"), cost=1).settle(1)

    client, anna = app.test_client(), {"User": "anna"}
    assert client.options("/search").status_code == 200  # A preflight has no user.
    client.options("/search", headers=anna)
    assert searches.balances("anna")["requests"].remaining == 9

    client.options("/own", headers=anna)
    client.options("/missing", headers=anna)
    client.options("/search", headers=anna, auth=("anna", "a guess"))
    client.get("/search", headers=anna)
    assert searches.balances("anna")["requests"].remaining == 5


def new_fastapi():
    app = FastAPI()
    app.add_middleware(permitd.ASGIMiddleware)
    return app


def in_a_mounted_application(route):
    outer, inner = new_fastapi(), FastAPI()
    inner.get("/search")(route)
    outer.mount("/", inner)
    return outer


def in_a_task_group(route):
    app = new_fastapi()

    @app.get("/search")
    async def search():
        async with asyncio.TaskGroup() as group:
            group.create_task(route())

    return app


def in_a_middleware(app, route):
    @app.middleware("http")
    async def limit(request, call_next):
        await route()
        return await call_next(request)

    app.get("/search")(lambda: "found")
    return app


def in_an_earlier_middleware(route):
    app = in_a_middleware(FastAPI(), route)
    app.add_middleware(permitd.ASGIMiddleware)
    return app


def under_a_middleware_that_catches_all(route):
    app = FastAPI()

    @app.middleware("http")
    async def catch(request, call_next):
        try:
            return await call_next(request)
        except Exception:
            return Response("sorry", 500)

    app.add_middleware(permitd.ASGIMiddleware)
    app.get("/search")(route)
    return app


def with_async_falcon(route):
    async def sink(request, response):
        await route()

    outer, inner = FastAPI(), falcon.asgi.App()
    inner.add_sink(sink, "/search")
    outer.mount("/", permitd.ASGIMiddleware(inner))  # The test client cannot run Falcon's lifespan.
    return outer


ASGI_LAYERS = {
    "a mounted application": in_a_mounted_application,
    "a task group": in_a_task_group,
    "an earlier middleware": in_an_earlier_middleware,
    "a later middleware": lambda route: in_a_middleware(new_fastapi(), route),
    "a middleware that catches all": under_a_middleware_that_catches_all,
    "Falcon": with_async_falcon,
}


@pytest.mark.parametrize("layer", ASGI_LAYERS)
def test_a_refusal_passes_a_layer_of_asgi(layer):
    searches = permitd.AsyncLimiter(permitd.AsyncClient(), "search", rate="1/h", concurrency=2)

    async def route():
        await searches.admit("anna")

    app = ASGI_LAYERS[layer](route)
    app.add_middleware(CORSMiddleware, allow_origins=["*"])

    with TestClient(app, headers={"Origin": "http://example.com"}) as client:  # It would raise an unhandled error.
        success, refusal = client.get("/search"), client.get("/search")

    assert (success.status_code, success.headers.get_list("RateLimit-Policy")) == (200, ['"requests";q=1;w=3600'])
    assert_refusal(refusal)
    assert refusal.headers[CORS] == "*"


def test_a_crash_after_a_refusal_answers_429_and_is_still_raised():
    app, searches = new_fastapi(), permitd.AsyncLimiter(permitd.AsyncClient(), "search", rate="1/h")

    @app.get("/")
    async def route():
        try:
            await searches.admit("anna")
        except permitd.Refused:
            return 1 // 0

    TestClient(app).get("/")

    assert_refusal(TestClient(app, raise_server_exceptions=False).get("/"))
    with pytest.raises(ZeroDivisionError):
        TestClient(app).get("/")
