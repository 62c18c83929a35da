"""WSGIMiddleware, by itself and in Flask."""

import asyncio
import io
import socket
from wsgiref.validate import validator

import permitd
import pytest
from flask import Flask, send_file
from support import await_equal, in_use
from werkzeug.test import Client


@pytest.fixture
def app():
    app = Flask(__name__)
    permitd.init_flask(app)
    return app


def test_a_bare_application_gets_headers_and_refusals(permitd_client):
    searches = permitd.Limiter(permitd_client, "search", rate="1/h", concurrency=1)

    def application(environ, start_response):
        searches.admit("anna")
        start_response("200 OK", [("Content-Type", "text/plain")])
        return [b"found"]

    client = Client(validator(permitd.WSGIMiddleware(application)))
    success, refusal = client.get("/", buffered=True), client.get("/", buffered=True)

    assert (success.text, success.headers["RateLimit-Policy"]) == ("found", '"requests";q=1;w=3600')
    assert (refusal.status, refusal.json["status"]) == ("429 Too Many Requests", 429)


def test_without_init_flask_a_refusal_gives_500(permitd_client):
    app, searches = Flask(__name__), permitd.Limiter(permitd_client, "search", rate="1/h")
    app.get("/")(lambda: searches.admit("anna").headers)

    assert [app.test_client().get("/").status_code for _ in range(2)] == [200, 500]


def test_a_handler_for_all_errors_does_not_hide_a_refusal(app, permitd_client):
    searches = permitd.Limiter(permitd_client, "search", rate="1/h")
    app.register_error_handler(Exception, lambda _: ("sorry", 500))
    app.get("/")(lambda: searches.admit("anna").headers)

    assert [app.test_client().get("/").status_code for _ in range(2)] == [200, 429]


@pytest.mark.parametrize("end", ["get_data", "close", "drop"])
def test_the_test_client_holds_a_permit_until_the_response_ends(app, permitd_client, end):
    exports = permitd.Limiter(permitd_client, "export", concurrency=1)

    @app.get("/")
    def route():
        exports.admit("anna")
        return send_file(io.BytesIO(b"x" * 100_000), mimetype="text/plain")

    response = app.test_client().get("/")
    assert app.test_client().get("/").status_code == 429

    if end == "drop":
        del response
    else:
        getattr(response, end)()
    await_equal(lambda: in_use("export/anna"), 0)


def test_an_async_view_holds_its_permit_beyond_its_event_loop(app):
    exports = permitd.AsyncLimiter(permitd.AsyncClient(), "export", concurrency=1)

    @app.get("/")
    async def route():
        await exports.admit("anna")
        return send_file(io.BytesIO(b"x" * 100_000), mimetype="text/plain")

    response = app.test_client().get("/")
    assert (response.status_code, app.test_client().get("/").status_code) == (200, 429)

    response.close()
    await_equal(lambda: in_use("export/anna"), 0)


def test_async_views_know_of_an_outage_that_an_earlier_one_has_met(app, caplog):
    @app.get("/")
    async def route():
        await searches.admit("anna")
        return "ok"

    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        permits = permitd.AsyncClient(f"http://127.0.0.1:{deaf.getsockname()[1]}")
        searches = permitd.AsyncLimiter(permits, "search", rate="1/h", fail_open=True)

        statuses = [app.test_client().get("/").status_code for _ in range(3)]
        asyncio.run(permits.close())

    assert statuses == [200, 200, 200]
    await_equal(lambda: sum("fails open" in text for text in caplog.messages), 1)
