"""No first guess may lift a limit in silence."""

import pickle
import uuid

import permitd
import pytest


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"limit": 5}, 'use rate="100/m" for requests over time, or concurrency=2'),
        ({"rates": "5/m"}, "takes no rates, only rate, .*concurrency"),
        ({"rate": "5/m", "key": "anna"}, "takes no key"),
        ({"rate": 5}, "rate must be a string"),
        ({"rate": None}, "rate must be a string"),
        ({"rate": ""}, "rate must be a string"),
        ({"concurrency": 0}, "whole number from 1"),
        ({"concurrency": "2"}, "whole number from 1"),
        ({"concurrency": True}, "whole number from 1"),
        ({"fail_open": "false"}, "True or False"),
        ({"unavailable_after": 0}, "must be positive"),
        ({"wait": "soon"}, "not a duration"),
        ({"attributes": {"plan": object()}}, "not JSON serializable"),
        ({"name": ""}, "needs a name"),
        ({"name": "x" * 183}, "at most 182 bytes"),
        ({"client": permitd.AsyncClient()}, "a Limiter takes a Client"),
    ],
)
def test_the_constructor_refuses(options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        permitd.Limiter(**{"client": permitd.Client(), "name": "search", **options})


@pytest.mark.parametrize("option", ["limit", "concurrency", "fail_open", "key", "timeout"])
def test_admit_overrides_only_the_options_of_a_call(permitd_client, option):
    with pytest.raises(TypeError, match=f"takes no {option}"):
        permitd.Limiter(permitd_client, "search", rate="5/m").admit("anna", **{option: 1})


def test_limiters_of_one_name_need_the_same_options(permitd_client):
    permitd.Limiter(permitd_client, "search", rate="5/m", wait=1)
    permitd.Limiter(permitd_client, "search", wait="1s", rate="5/m")
    permitd.Limiter(permitd.Client(), "search", rate="6/m")

    with pytest.raises(ValueError, match="a limiter search with other options"):
        permitd.Limiter(permitd_client, "search", rate="6/m", wait=1)


def test_a_rate_works_outside_a_route_and_takes_a_uuid(permitd_client):
    searches, user = permitd.Limiter(permitd_client, "search", rate="1/h"), uuid.uuid4()

    admission = searches.admit(user)
    with pytest.raises(permitd.Refused) as refusal:
        searches.admit(str(user))

    assert (admission.lease, admission.headers["RateLimit-Policy"]) == (None, '"requests";q=1;w=3600')
    copy = pickle.loads(pickle.dumps(refusal.value))
    assert (copy.status, sorted(copy.headers)) == (429, ["RateLimit", "RateLimit-Policy", "Retry-After"])


def test_concurrency_outside_a_route_raises(permitd_client):
    with pytest.raises(RuntimeError, match="use the client's acquire.*add the middleware"):
        permitd.Limiter(permitd_client, "export", concurrency=1).admit("anna")
