"""A request that admits each of its steps keeps no admission that has ended."""

import gc
import subprocess
import weakref

import permitd
import pytest
from support import PATIENCE, await_equal, in_request


@pytest.mark.parametrize(
    ("finish", "user_of", "want"),
    [
        (lambda admission: admission.settle(1), lambda step: "anna", 2),
        (lambda admission: None, lambda step: "anna", 101),
        (lambda admission: admission.lease.release(), lambda step: "anna", 1),
        (lambda admission: admission.lease.release(), lambda step: step, 1),
    ],
    ids=["settled", "unsettled", "released", "released, with another user each"],
)
def test_a_loop_keeps_only_its_open_leases(permitd_client, finish, user_of, want):
    chats = permitd.Limiter(permitd_client, "chat", rate="1000/365d", concurrency=1, unavailable_after=PATIENCE)
    leases = weakref.WeakSet()

    def count_leases():
        gc.collect()
        return len(leases)

    def route():
        for step in range(150):
            admission = chats.admit(user_of(step), cost=2)
            finish(admission)
            leases.add(admission.lease)
        await_equal(count_leases, want)

    in_request(route)


def test_a_lost_permit_cuts_the_response_off_after_a_further_step(permitd_client):
    chats = permitd.Limiter(permitd_client, "chat", concurrency=1, unavailable_after=PATIENCE)

    def route():
        lease = chats.admit("anna").lease
        subprocess.run(["permitd", "break", "--yes", lease.semaphore, lease.id], check=True)
        await_equal(lambda: bool(lease.lost), True)
        with pytest.raises(permitd.LostError):
            lease.release()
        chats.admit("bob")

    with pytest.raises(permitd.LostError):
        in_request(route)


def test_a_refusal_is_freed_without_the_collector(permitd_client, request):
    gc.disable()
    request.addfinalizer(gc.enable)
    searches = permitd.Limiter(permitd_client, "search", rate="1/h")
    searches.admit("anna")

    try:
        searches.admit("anna")
    except permitd.Refused as refused:
        references = [weakref.ref(refused), weakref.ref(refused.__cause__)]

    await_equal(lambda: [reference() for reference in references], [None, None])
