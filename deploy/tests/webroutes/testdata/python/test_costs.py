"""Costs, settling and resets, and requests that meet a limiter twice, where the shared scenarios do not reach."""

import asyncio
import contextlib
import os
import re
import subprocess
import time
from hashlib import sha256

import permitd
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from support import await_equal, in_request, in_use, left, status_of


@pytest.fixture
def chats(permitd_client):
    return permitd.Limiter(permitd_client, "chat", rate="10/100d;50/365d", concurrency=1, wait="10m")


@pytest.mark.parametrize("amount", [True, 1.5, "3", -1])
def test_an_amount_must_be_a_whole_number(chats, amount):
    def route():
        with pytest.raises((TypeError, ValueError), match="cost must"):
            chats.admit("anna", cost=amount)
        with pytest.raises((TypeError, ValueError), match="used must"):
            chats.admit("anna").settle(amount)

    in_request(route)


def test_a_cost_too_large_to_send_gives_422(chats):
    assert in_request(lambda: status_of(lambda: chats.admit("anna", cost=10**30))) == (422, [])


def test_settle_raises_only_if_the_program_is_wrong(permitd_client, caplog):
    chats = permitd.Limiter(permitd_client, "chat", rate="10/h")

    def release_first():
        admission = chats.admit("anna", cost=1)
        admission.lease.release()
        admission.settle(1)

    in_request(lambda: chats.admit("anna", cost=1)).settle(1)  # The middleware has released the lease.
    in_request(release_first)
    await_equal(lambda: sum("cannot settle after the release" in text for text in caplog.messages), 1)
    for admission in chats.admit("anna", cost=1), in_request(lambda: chats.admit("anna")):
        with pytest.raises(RuntimeError, match="no lease to settle"):
            admission.settle(1)


def test_further_calls_of_a_request_pay_each_rate_and_are_refused_beyond_it(chats):
    def route():
        return [status_of(lambda cost=cost: chats.admit("anna", cost=cost)) for cost in (0, 11, 4, 4, 3, 2, 1)]

    too_often = 429, ["RateLimit", "RateLimit-Policy", "Retry-After"]
    assert in_request(route) == [200, (422, []), 200, 200, too_often, 200, too_often]
    assert left(chats, "chat") == {"requests": 0, "requests2": 40}


def test_each_call_of_a_request_is_settled_by_itself(chats):
    def route():
        first, second = chats.admit("anna", cost=2), chats.admit("anna", cost=7)
        second.settle(5)
        second.settle(1)
        first.settle(3)
        return second.headers["RateLimit"]

    assert in_request(route).startswith('"requests";a=1;')
    assert left(chats, "chat") == {"requests": 6, "requests2": 46}


@pytest.mark.parametrize("permitd_definitions", [{"templates": {"chat/*": {"limit": 1}}}])
def test_a_lease_for_a_cost_does_not_block_its_request_under_a_template(permitd_client):
    chats = permitd.Limiter(permitd_client, "chat", rate="10/365d")

    in_request(lambda: [chats.admit("anna", cost=2), chats.admit("anna"), chats.admit("anna", cost=3)])

    assert left(chats, "chat") == {"requests": 4}


def test_without_concurrency_a_further_call_pays_before_the_response_ends(permitd_client):
    chats = permitd.Limiter(permitd_client, "chat", rate="10/365d")

    def route():
        chats.admit("anna", cost=1)
        chats.admit("anna", cost=7)
        return chats.balances("anna")["requests"].remaining

    assert in_request(route) == 2


def test_a_request_that_has_released_its_lease_takes_a_new_one(chats):
    def route():
        chats.admit("anna").lease.release()
        chats.admit("anna")
        return in_use("chat/anna")

    assert in_request(route) == 1


def test_the_tasks_of_a_request_and_a_mounted_application_share_its_permit(chats):
    async_chats = permitd.AsyncLimiter(permitd.AsyncClient(), "chat", rate="10/100d;50/365d", concurrency=1)
    outer, inner = FastAPI(), FastAPI()

    @outer.middleware("http")
    async def limit(request, call_next):
        await asyncio.gather(async_chats.admit("anna"), async_chats.admit("anna"))
        return await call_next(request)

    inner.get("/")(lambda: chats.admit("anna").lease.slots)
    for app in outer, inner:
        app.add_middleware(permitd.ASGIMiddleware)
    outer.mount("/", inner)

    with TestClient(outer) as client:
        assert client.get("/").json() == [0]
        assert left(chats, "chat") == {"requests": 7, "requests2": 47}


def test_the_lease_of_a_later_call_shows_the_permit_and_settles_its_own_cost(chats):
    def route():
        first, later = chats.admit("anna", cost=2).lease, chats.admit("anna", cost=7).lease
        later.settle(requests=1)
        assert (later.slots, later.fence, in_use("chat/anna")) == ([0], first.fence, 1)

        subprocess.run(["permitd", "revoke", "--yes", "chat/anna", first.id], check=True)
        await_equal(lambda: later.lost and later.lost.reason, "revoked")
        with pytest.raises(permitd.LostError):
            later.check()

    with pytest.raises(permitd.LostError):
        in_request(route)
    assert left(chats, "chat") == {"requests": 7, "requests2": 47}


@pytest.mark.parametrize("permitd_definitions", [{"templates": {"chat/*": {"limit": 5}}}])
@pytest.mark.parametrize(("call", "warning"), [({}, "limits no rate"), ({"cost": 1}, "there are no budgets")])
def test_the_warning_of_a_limiter_without_a_budget_is_logged_once(permitd_client, caplog, call, warning):
    chats = permitd.Limiter(permitd_client, "chat")

    for user in "anna", "ben", "anna":
        in_request(lambda user=user: chats.admit(user, **call))

    await_equal(lambda: sum(warning in text for text in caplog.messages), 1)


def test_two_tasks_of_a_request_do_not_count_on_the_same_balance(chats):
    async_chats = permitd.AsyncLimiter(permitd.AsyncClient(), "chat", rate="10/100d;50/365d", concurrency=1)
    app = FastAPI()
    app.add_middleware(permitd.ASGIMiddleware)

    @app.get("/")
    async def route():
        await async_chats.admit("anna")
        results = await asyncio.gather(*(async_chats.admit("anna", cost=6) for _ in range(2)), return_exceptions=True)
        return sorted(type(result).__name__ for result in results)

    with TestClient(app) as client:
        assert client.get("/").json() == ["Admission", "Refused"]
        assert left(chats, "chat") == {"requests": 3, "requests2": 43}


BUDGETS = {
    "hourly": {"rate": "3/365d", "counts": "requests"},
    "monthly": {"quota": 100, "per": "month", "counts": "requests"},
    "tokens": {"rate": "50/365d"},
}


@pytest.mark.parametrize("permitd_definitions", [{"templates": {"login/*": {"budgets": BUDGETS}}}])
@pytest.mark.parametrize("options", [{}, {"rate": "5/h"}])
def test_a_reset_under_a_template_fills_only_its_rate_of_requests(permitd_client, options):
    logins, month = permitd.Limiter(permitd_client, "login", **options), time.gmtime().tm_mon
    logins.admit("a/b?c")

    assert logins.reset("a/b?c") is True

    balances = logins.balances("a/b?c")
    assert (balances["hourly"].remaining, balances["tokens"].remaining) == (3, 49)
    assert balances["monthly"].remaining == 99 or time.gmtime().tm_mon != month


@pytest.mark.parametrize(("scopes", "remaining"), [("[lease]", 2), ("[lease, operate]", 3)])
def test_a_reset_under_a_template_needs_a_token_that_may_operate(tmp_path, caplog, scopes, remaining):
    tokens = tmp_path / "tokens.yaml"
    tokens.write_text(
        f"- {{name: site, sha256: {sha256(b'site').hexdigest()}, scopes: {scopes}}}\n"
        f"- {{name: admin, sha256: {sha256(b'admin').hexdigest()}, scopes: [read, operate]}}\n"
    )
    command = ["permitd", "serve", "--data", ":memory:", "--listen", "127.0.0.1:0", "--tokens", tokens]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server, contextlib.ExitStack() as stack:
        stack.callback(server.kill)
        url = re.search(r"http://[\d.:]+", server.stdout.readline())[0]
        put = ["permitd", "template", "put", "login/*", "--rate", "3/365d"]
        subprocess.run(put, env=os.environ | {"PERMITD_URL": url, "PERMITD_TOKEN": "admin"}, check=True)
        logins = permitd.Limiter(stack.enter_context(permitd.Client(url, token="site")), "login", rate="5/h")
        logins.admit("anna")

        results = [logins.reset("anna"), logins.reset("anna")]

        assert (results, logins.balances("anna")["requests"].remaining) == ([remaining == 3] * 2, remaining)
    await_equal(lambda: sum("cannot reset" in text for text in caplog.messages), 3 - remaining)
