"""What a limiter and a middleware share: the response in progress, its headers, and the refusal.

A middleware runs before the application knows the route and the user, so it decides nothing. It only makes a Response
the current one. The route calls admit, which leaves its headers and its permit there.
"""

import contextlib
import json
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from http.client import responses
from typing import Any
from urllib.parse import quote

from ._client import AsyncLease, Lease

# INTEGER_MAX is the largest integer of a structured field (RFC 9651).
INTEGER_MAX = 999_999_999_999_999

ADD_MIDDLEWARE = (
    "app.add_middleware(permitd.ASGIMiddleware) in FastAPI, permitd.init_flask(app) in Flask, "
    '"permitd.DjangoMiddleware" in Django, or permitd.WSGIMiddleware'
)
UNAWAITED = "AsyncLimiter.admit was never awaited, so it limited nothing: await it, or use a Limiter in a plain def"

current_response: ContextVar["Response | None"] = ContextVar("permitd_response", default=None)


class Refused(Exception):
    """Says that a limiter does not admit a request. The middleware answers it, so a route need not catch it.

    status is 429, or 503 while permitd is unavailable, or the status with which a policy has denied the request.
    headers has Retry-After if waiting can help, and RateLimit and RateLimit-Policy if there is a rate."""

    def __init__(self, status: int, headers: dict[str, str] | None = None) -> None:
        super().__init__(status, headers)
        self.status = status
        self.headers = headers or {}

    def __str__(self) -> str:
        return f"a limiter refused the request with {self.status}; the middleware sends that status: {ADD_MIDDLEWARE}"


def answer_to(refused: Refused) -> tuple[bytes, int, dict[str, str]]:
    """Returns the body, the status and the headers of a refusal. The body is a problem of RFC 9457."""
    body = json.dumps({"title": responses.get(refused.status, "Refused"), "status": refused.status}).encode()
    headers = {"Content-Type": "application/problem+json", "Content-Length": str(len(body))}
    return body, refused.status, headers | refused.headers


def rate_limit_headers(answer: dict[str, Any]) -> dict[str, str]:
    """Returns the headers for a message of the server, as the Go package ratelimit writes them.

    They leave out the budgets that only observe, because callers would slow down for a limit that is not enforced."""
    budgets = answer["trial"].get("enforced") if "trial" in answer else answer.get("budgets")
    if not budgets:
        return {}
    policies, limits = [], []
    for name in sorted(budgets):
        budget, label = budgets[name], name if name.isascii() else quote(name)
        # The header's window has whole seconds, so the quota is scaled to it: 5 in 500 ms becomes 10 in 1 s.
        window = whole_seconds(budget["window_ms"])
        quota = min(budget["quota"] * window * 1000 // budget["window_ms"], INTEGER_MAX)
        policies.append(f'"{label}";q={quota};w={window}')
        left = min(max(0, budget["remaining"]), INTEGER_MAX)
        refill = whole_seconds(budget.get("refill_ms", 0))
        limits.append(f'"{label}";a={left};r={left}' + (f";w={refill};t={refill}" if refill else ""))
    return {"RateLimit-Policy": ", ".join(policies), "RateLimit": ", ".join(limits)}


def whole_seconds(milliseconds: int) -> int:
    """Rounds up."""
    return (milliseconds + 999) // 1000


class Response:
    """One request, from the start of its handler to the end of its body. Any thread may call at_end and end."""

    def __init__(self, *, is_wsgi: bool = False) -> None:
        self.is_wsgi = is_wsgi
        self.headers: dict[str, str] = {}
        self.leases: list[Lease | AsyncLease] = []
        # unawaited counts the calls of AsyncLimiter.admit whose coroutine has not started.
        self.unawaited = 0
        self.has_begun = False
        self.has_ended = False
        self._releases: deque[Callable[[], object]] = deque()

    def holds_permits(self) -> bool:
        return bool(self._releases)

    def has_caller_left(self) -> bool:
        """Whether the caller is known to have disconnected. A limiter asks repeatedly while the request waits."""
        return False

    def begin(self, own_headers: Iterable[str]) -> list[tuple[str, str]]:
        """Returns the headers to add, given the names of the application's own. Raises if the limit has not held."""
        if self.unawaited:
            raise RuntimeError(UNAWAITED)
        self.check_leases()
        self.has_begun = True
        if not self.headers:
            return []
        taken = {name.lower() for name in own_headers}
        return [(name, value) for name, value in self.headers.items() if name.lower() not in taken]

    def check_leases(self) -> None:
        """Raises LostError if a lease was lost, which makes the web server cut the response off."""
        for lease in self.leases:
            if lease.lost:
                raise lease.lost

    def at_end(self, release: Callable[[], object]) -> None:
        """Has end call release, which must not block."""
        self._releases.append(release)
        if self.has_ended:  # The request was cancelled while one of its threads waited for the permit.
            self.end()

    def end(self) -> None:
        """Releases the permits. Further calls do nothing."""
        self.has_ended = True
        while self._releases:
            with contextlib.suppress(IndexError):  # Another thread has taken the last one.
                self._releases.popleft()()
