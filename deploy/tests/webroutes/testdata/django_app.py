"""Serves plain views under WSGI, and async views under ASGI."""

import json
import sys

import orders
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    LOGGING_CONFIG=None,
    MIDDLEWARE=["django.middleware.security.SecurityMiddleware", "permitd.DjangoMiddleware"],
    ROOT_URLCONF=__name__,
)


def limited(request: HttpRequest) -> HttpResponseBase:
    order = json.loads(request.body)
    orders.admit(order)
    if order["handler"] == "stream":
        return StreamingHttpResponse(orders.pieces(order))
    return HttpResponse(orders.answer(order))


def close(request: HttpRequest) -> HttpResponse:
    orders.close(json.loads(request.body))
    return HttpResponse()


async def limited_async(request: HttpRequest) -> HttpResponseBase:
    order = json.loads(request.body)
    await orders.admit_async(order)
    if order["handler"] == "stream":
        return StreamingHttpResponse(orders.pieces_async(order))
    return HttpResponse(await orders.answer_async(order))


async def close_async(request: HttpRequest) -> HttpResponse:
    await orders.close_async(json.loads(request.body))
    return HttpResponse()


if "uvicorn" in sys.modules:
    urlpatterns = [path("limited", limited_async), path("close", close_async)]
    asgi = get_asgi_application()
else:
    urlpatterns = [path("limited", limited), path("close", close)]
    wsgi = get_wsgi_application()
