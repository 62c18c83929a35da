"""Serves plain views under WSGI, and async views under ASGI."""

import json
import sys

import orders
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, HttpResponseBase, JsonResponse, StreamingHttpResponse
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    LOGGING_CONFIG=None,
    MIDDLEWARE=["django.middleware.security.SecurityMiddleware", "permitd.DjangoMiddleware"],
    ROOT_URLCONF=__name__,
)


def limited(request: HttpRequest) -> HttpResponseBase:
    order = json.loads(request.body)
    admission = orders.admit(order)
    if body := orders.body(order, admission):
        return StreamingHttpResponse(body)
    return HttpResponse(orders.answer(order, admission))


def balances(request: HttpRequest) -> HttpResponse:
    return JsonResponse(orders.balances(json.loads(request.body)))


def reset(request: HttpRequest) -> HttpResponse:
    return JsonResponse(orders.reset(json.loads(request.body)), safe=False)


def close(request: HttpRequest) -> HttpResponse:
    orders.close(json.loads(request.body))
    return HttpResponse()


async def limited_async(request: HttpRequest) -> HttpResponseBase:
    order = json.loads(request.body)
    admission = await orders.admit_async(order)
    if body := orders.body_async(order, admission):
        return StreamingHttpResponse(body)
    return HttpResponse(await orders.answer_async(order, admission))


async def balances_async(request: HttpRequest) -> HttpResponse:
    return JsonResponse(await orders.balances_async(json.loads(request.body)))


async def reset_async(request: HttpRequest) -> HttpResponse:
    return JsonResponse(await orders.reset_async(json.loads(request.body)), safe=False)


async def close_async(request: HttpRequest) -> HttpResponse:
    await orders.close_async(json.loads(request.body))
    return HttpResponse()


if "uvicorn" in sys.modules:
    async_views = limited_async, balances_async, reset_async, close_async
    urlpatterns = [path(view.__name__.removesuffix("_async"), view) for view in async_views]
    asgi = get_asgi_application()
else:
    urlpatterns = [path(view.__name__, view) for view in (limited, balances, reset, close)]
    wsgi = get_wsgi_application()
