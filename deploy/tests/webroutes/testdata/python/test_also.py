"""One admission that pays several limiters, all or none. Anna is a member, and her company is called anna too."""

import asyncio
import os
import socket
import subprocess
import urllib.error

import permitd
import pytest
from fastapi import FastAPI
from flask import Flask
from support import ASGICall, await_equal, await_equal_async, in_request, in_use, left, status, status_of

MEMBER = {"rate": "8000/365d", "concurrency": 1}
COMPANY = {"rate": "1000/365d"}
TOKENS = {"tokens": {"rate": "900/365d"}}


@pytest.fixture
def members(permitd_client):
    return permitd.Limiter(permitd_client, "member", **MEMBER)


@pytest.fixture
def companies(permitd_client):
    return permitd.Limiter(permitd_client, "company", **COMPANY)


def remaining(limiter):
    return limiter.balances("anna")["requests"].remaining


def app_with(route):
    app = FastAPI()
    app.add_middleware(permitd.ASGIMiddleware)
    app.post("/")(route)
    return app


def test_the_cost_and_the_settle_are_for_all_but_the_rate_and_the_headers_for_the_first(members, companies):
    def route():
        admission = members.admit("anna", cost=800, rate="9000/365d", also={companies: "anna"})
        assert remaining(companies) == 200
        admission.settle(100)
        return admission

    admission = in_request(route)

    assert (admission.lease.semaphore, admission.headers["RateLimit"][:18]) == ("member/anna", '"requests";a=8200;')
    await_equal(lambda: members.balances("anna", rate="9000/365d")["requests"].remaining, 8900)
    assert left(companies, "company") == {"requests": 900}


def test_without_a_cost_each_pays_its_own_and_a_bad_settle_changes_none(permitd_client):
    members = permitd.Limiter(permitd_client, "member", rate="8000/365d", cost=1)
    companies = permitd.Limiter(permitd_client, "company", cost={"requests": 5, "images": 1}, **COMPANY)

    with pytest.raises(TypeError, match="needs amounts by name"):
        in_request(lambda: members.admit("anna", also={companies: "anna"}).settle(100))

    assert (left(members, "member"), left(companies, "company")) == ({"requests": 7999}, {"requests": 995})


@pytest.mark.parametrize("permitd_definitions", [{"templates": {"member/*": {"budgets": TOKENS}}}])
def test_a_refusal_refunds_all_budgets_first_and_the_request_can_admit_again(members, companies):
    companies.admit("anna", cost=500)

    def route():
        with pytest.raises(permitd.Refused) as refusal:
            members.admit("anna", cost=800, also={companies: "anna"})
        assert refusal.value.headers["RateLimit-Policy"].startswith('"requests";q=1000;')
        assert (in_use("member/anna"), left(members, "member")) == (0, {"requests": 8000, "tokens": 900})
        return members.admit("anna", cost=300, also={companies: "anna"}).lease.slots

    assert in_request(route) == [0]
    assert (left(members, "member"), remaining(companies)) == ({"requests": 7700, "tokens": 600}, 200)


def test_a_refusal_leaves_earlier_admissions_and_their_permit_alone(members, companies):
    def route():
        members.admit("anna", cost=800, also={companies: "anna"})
        assert status_of(lambda: members.admit("anna", cost=800, also={companies: "anna"}))[0] == 429
        return in_use("member/anna")

    assert in_request(route) == 1
    assert (left(members, "member"), left(companies, "company")) == ({"requests": 7200}, {"requests": 200})


def test_an_error_of_one_limiter_refunds_the_others(permitd_client, members):
    broken = permitd.Limiter(permitd_client, "company", rate="often")

    with pytest.raises(permitd.Problem, match="bad_request"):
        in_request(lambda: members.admit("anna", cost=800, also={broken: "anna"}))

    assert left(members, "member") == {"requests": 8000}


@pytest.fixture
def unreachable():
    """Is a client of a port at which nothing listens."""
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        with permitd.Client(f"http://127.0.0.1:{deaf.getsockname()[1]}") as client:
            yield client


def test_an_outage_of_one_limiter_refunds_the_others(members, unreachable):
    companies = permitd.Limiter(unreachable, "company", unavailable_after=0.1, **COMPANY)

    assert in_request(lambda: status_of(lambda: members.admit("anna", cost=800, also={companies: "anna"})))[0] == 503

    assert left(members, "member") == {"requests": 8000}


def test_a_limiter_of_the_same_name_at_other_servers_is_asked_too(members, unreachable):
    namesake = permitd.Limiter(unreachable, "member", unavailable_after=0.1, **MEMBER)

    assert in_request(lambda: status_of(lambda: members.admit("anna", also={namesake: "anna"}))) == (503, ["Retry-After"])


def test_a_limiter_that_fails_open_gives_its_place_back_and_lets_the_others_settle(companies, unreachable):
    members = permitd.Limiter(unreachable, "member", fail_open=True, **MEMBER)

    def route():
        assert status_of(lambda: members.admit("anna", cost=1001, also={companies: "anna"})) == (422, [])
        members.admit("anna", cost=800, also={companies: "anna"}).settle(100)

    in_request(route)

    assert left(companies, "company") == {"requests": 900}


def test_a_lost_permit_of_any_limiter_cuts_the_response_off(members, companies):
    def route():
        admission = companies.admit("anna", also={members: "anna"})
        lease = admission._permits[1].lease
        subprocess.run(["permitd", "revoke", "--yes", lease.semaphore, lease.id], check=True)
        await_equal(lambda: bool(lease.lost), True)

    with pytest.raises(permitd.LostError):
        in_request(route)


def test_a_mistake_is_found_before_anything_is_asked(members, companies):
    def route():
        for also, message in [
            ([(companies, "anna")], "must map limiters to users"),
            ({"company": "anna"}, "must map limiters to users"),
            ({permitd.AsyncLimiter(permitd.AsyncClient(), "company"): "anna"}, "cannot mix"),
            ({companies: None}, "None"),
        ]:
            with pytest.raises((TypeError, ValueError), match=message):
                members.admit("anna", also=also)

    in_request(route)
    with pytest.raises(RuntimeError, match="add the middleware"):
        companies.admit("anna", also={companies: "ben"})
    with pytest.raises(TypeError, match="takes no also"):
        permitd.Limiter(permitd.Client(), "member", also={companies: "anna"})

    for name in "member/anna", "company/anna":
        with pytest.raises(urllib.error.HTTPError, match="404"):
            status(name)


def test_an_async_view_under_wsgi_pays_all_and_a_preflight_none(members, companies):
    app, permits = Flask(__name__), permitd.AsyncClient(os.environ["PERMITD_URL"])
    permitd.init_flask(app)
    app.get("/")(lambda: "ok")
    async_members = permitd.AsyncLimiter(permits, "member", wait="10m", **MEMBER)
    async_companies = permitd.AsyncLimiter(permits, "company", **COMPANY)

    @app.before_request
    async def limit():
        await async_members.admit("anna", cost=600, also={async_companies: "anna"})

    statuses = [app.test_client().open("/", method=m, buffered=True).status_code for m in ("OPTIONS", "GET", "GET")]

    assert statuses == [200, 200, 429]
    assert (left(members, "member"), left(companies, "company")) == ({"requests": 7400}, {"requests": 400})


@pytest.mark.parametrize("end", ["cancel", "leave", "cancel with a thread"])
def test_a_request_that_ends_while_it_waits_for_the_second_limiter_pays_nothing(permitd_client, members, end):
    permits, options = permitd.AsyncClient(), {"cost": 800, "wait": "10m"}
    companies = permitd.Limiter(permitd_client, "company", concurrency=1, **COMPANY)
    async_members = permitd.AsyncLimiter(permits, "member", **MEMBER)
    async_companies = permitd.AsyncLimiter(permits, "company", concurrency=1, **COMPANY)

    async def route():
        if end == "cancel with a thread":
            await asyncio.to_thread(members.admit, "anna", also={companies: "anna"}, **options)
        else:
            await async_members.admit("anna", also={async_companies: "anna"}, **options)

    async def main():
        with permitd_client.acquire("company/anna", limit=1, cost={"requests": 0}, **COMPANY):
            call = ASGICall(app_with(route), "/")
            await await_equal_async(lambda: status("company/anna")["waiting"], 1)
            call.leave() if end == "leave" else call.task.cancel()
            await asyncio.wait([call.task])
        await await_equal_async(lambda: left(members, "member"), {"requests": 8000})
        await await_equal_async(lambda: left(companies, "company"), {"requests": 1000})

    asyncio.run(main())


def test_tasks_of_a_request_that_name_the_limiters_in_any_order_share_the_permits(members, companies):
    permits = permitd.AsyncClient()
    async_members = permitd.AsyncLimiter(permits, "member", **MEMBER)
    async_companies = permitd.AsyncLimiter(permits, "company", concurrency=1, **COMPANY)

    async def route():
        results = await asyncio.gather(
            async_members.admit("anna", cost=1001, also={async_companies: "anna"}),  # It gives its permit back.
            async_members.admit("anna", cost=1),
            async_companies.admit("anna", cost=10, also={async_members: "anna"}),
            async_members.admit("anna", cost=100, also={async_companies: "anna"}),
            return_exceptions=True,
        )
        return [type(result).__name__ for result in results], in_use("member/anna"), in_use("company/anna")

    async def main():
        return await ASGICall(app_with(route), "/").body()

    assert asyncio.run(main()) == b'[["Refused","Admission","Admission","Admission"],1,1]'
    assert (left(members, "member"), left(companies, "company")) == ({"requests": 7889}, {"requests": 890})
