"""The middleware for Django. It imports Django only when Django loads it.

Django tells a middleware nothing about the end of a response, so the permits are released at the first of these events:

- The streamed body ends or fails.
- Django closes the request. Closing the response would not do, because an outer middleware may replace it.
- Django sends request_finished. Under ASGI, nothing else happens if the caller leaves while an outer middleware runs.
- Python collects the request. Under ASGI, nothing else happens if the web server fails to send the response.
"""

import asyncio
import threading
import weakref
from collections.abc import AsyncIterator, Callable
from importlib import import_module
from typing import Any

from ._middleware import HeldBody
from ._response import Refused, Response, answer_to, current_response


class DjangoMiddleware:
    """Lets Django's views use limiters, under WSGI and ASGI and in both test clients.

        MIDDLEWARE = [..., "permitd.DjangoMiddleware"]

    It answers a view's Refused, adds the RateLimit headers, and holds a request's permits until the body has ended."""

    sync_capable = True
    async_capable = True

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        self._get_response = get_response
        self._asgiref = import_module("asgiref.sync")
        self._is_async = self._asgiref.iscoroutinefunction(get_response)
        if self._is_async:
            self._asgiref.markcoroutinefunction(self)
        # request_finished names no request. But under ASGI each request has a thread of its own, which gets the signal.
        self._thread = threading.local()
        import_module("django.core.signals").request_finished.connect(self._end_this_thread)

    def __call__(self, request: Any) -> Any:
        response = Response(is_wsgi=not hasattr(request, "scope"))
        if not response.is_wsgi:
            weakref.finalize(request, response.end).atexit = False
        if self._is_async:
            return self._call_async(request, response)
        token = current_response.set(response)
        try:
            answer = _complete(request, self._get_response(request), response)
        except BaseException:
            response.end()
            raise
        finally:
            current_response.reset(token)
        if not response.is_wsgi:
            self._tie_to_this_thread(response)
        return answer

    async def _call_async(self, request: Any, response: Response) -> Any:
        in_thread_of_request = self._asgiref.sync_to_async
        token = current_response.set(response)
        try:
            answer = _complete(request, await self._get_response(request), response)
            if response.holds_permits():
                await in_thread_of_request(self._tie_to_this_thread)(response)
        except (Exception, asyncio.CancelledError):
            # After a disconnect, a plain view goes on running in that thread. So the release queues behind the view.
            await in_thread_of_request(response.end)()
            raise
        finally:
            current_response.reset(token)
        return answer

    def process_exception(self, request: Any, exception: Exception) -> Any:
        """Is Django's hook for the exceptions of a view."""
        if not isinstance(exception, Refused):
            return None
        body, status, headers = answer_to(exception)
        return import_module("django.http").HttpResponse(body, status=status, headers=headers)

    def _tie_to_this_thread(self, response: Response) -> None:
        self._thread.response = response

    def _end_this_thread(self, **_: object) -> None:
        if response := vars(self._thread).pop("response", None):
            response.end()


def _complete(request: Any, answer: Any, response: Response) -> Any:
    """Adds the headers to answer, which is Django's HttpResponse, and ties the permits to its body and its request."""
    for name, value in response.begin(answer.headers):
        answer[name] = value
    if not response.holds_permits():
        response.end()
        return answer
    close_request = request.close

    def close() -> None:
        response.end()
        close_request()

    request.close = close
    if answer.streaming:
        hold = _hold_async_body if answer.is_async else HeldBody
        answer.streaming_content = hold(answer.streaming_content, response)
    return answer


async def _hold_async_body(body: AsyncIterator[bytes], response: Response) -> AsyncIterator[bytes]:
    try:
        async for piece in body:
            response.check_leases()
            yield piece
    finally:
        response.end()
