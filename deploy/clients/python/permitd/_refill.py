"""Fills a user's rate that an operator has set. Only the REST API can do that, and the token needs the scope operate.

These functions block, so they must not run in an event loop.
"""

import json
from http.client import HTTPException
from typing import Any
from urllib.parse import quote

from ._admission import REQUESTS
from ._clock import now
from ._request import Problem, problem_of
from ._servers import Servers


def refill_operators_rate(servers: Servers, semaphore: str, timeout: float) -> None:
    """Fills the rates that count requests, and leaves quotas and other budgets alone.

    Raises Problem if the balance stands, and ConnectionError if no server answers within timeout seconds."""
    path, deadline = f"/v1/semaphores/{quote(semaphore, safe='')}", now() + timeout
    try:
        found = _call(servers, path, None, deadline)
    except Problem as problem:
        if problem.kind == "unknown_semaphore":  # The user has not called lately, so the rate is full.
            return
        raise
    rates = _rates_of_requests(found["definition"])
    is_operators = found["declared"] or "template" in found["status"]
    if found["status"].get("named", {}).get("rate") or (rates and not is_operators):
        raise Problem("limit_mismatch", "another caller's rate is in force", 409)
    for name in rates:
        _call(servers, f"{path}/refill", {"budget": name}, deadline)


def _rates_of_requests(definition: dict[str, Any]) -> set[str]:
    """Returns the names of the rates that count requests, also of those that each tenant has."""
    return {
        name
        for budgets in [definition.get("budgets"), *definition.get("share_budgets", {}).values()]
        for name, budget in (budgets or {}).items()
        if budget.get("rate") and budget.get("counts", name) == REQUESTS
    }


def _call(servers: Servers, path: str, body: dict[str, str] | None, deadline: float) -> Any:
    """Returns the answer of the first server that is available. Each gets an equal part of the time that is left."""
    failure: Exception | None = None
    for turn in range(len(servers)):
        timeout = max(0.001, (deadline - now()) / (len(servers) - turn))
        try:
            status, text = servers.call(turn, path, body, timeout)
        except (OSError, HTTPException) as error:
            failure = error
            continue
        if status == 200 and text.startswith(b"{"):  # A proxy's sign-in page can have the status 200 too.
            return json.loads(text)
        failure = problem_of(status, text)
        if status < 500:
            raise failure
    raise ConnectionError(f"no answer from {servers}") from failure
