"""WSGIMiddleware, by itself and in Flask."""

import io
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


def test_an_async_view_can_have_a_rate_but_no_concurrency(app):
    permits = permitd.AsyncClient()
    limiters = {
        "search": permitd.AsyncLimiter(permits, "search", rate="1/h"),
        "export": permitd.AsyncLimiter(permits, "export", concurrency=1),
    }

    @app.get("/<name>")
    async def route(name):
        await limiters[name].admit("anna")
        return "ok"

    assert [app.test_client().get(path).status_code for path in ("/search", "/search", "/export")] == [200, 429, 500]
