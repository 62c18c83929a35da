import asyncio
import json

import orders
import permitd
from fastapi import FastAPI, Request, Response
from fastapi.responses import StreamingResponse
from starlette.middleware.base import BaseHTTPMiddleware, RequestResponseEndpoint
from starlette.types import Message, Receive, Scope, Send


class Timeout(BaseHTTPMiddleware):
    """FastAPI's usual timeout middleware, for the handler overdue. That handler decides when the time is over."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        body = await Request(scope, receive).body()
        unread = [{"type": "http.request", "body": body}]

        async def receive_again() -> Message:
            return unread.pop() if unread else await receive()

        # The other handlers run without BaseHTTPMiddleware, which changes how a request ends.
        app = super().__call__ if json.loads(body).get("handler") == "overdue" else self.app
        await app(scope, receive_again, send)

    async def dispatch(self, request: Request, call_next: RequestResponseEndpoint) -> Response:
        try:
            async with asyncio.timeout(None) as timeout:
                request.state.time_out = lambda: timeout.reschedule(0)
                return await call_next(request)
        except TimeoutError:
            return Response(status_code=504)


app = FastAPI()
app.add_middleware(permitd.ASGIMiddleware)
app.add_middleware(Timeout)


@app.post("/limited")
async def limited(request: Request) -> Response:
    order = await request.json()
    admission = await orders.admit_async(order)
    if body := orders.body_async(order, admission):
        return StreamingResponse(body)
    if order["handler"] == "overdue":
        order["time_out"] = request.state.time_out
    return Response(await orders.answer_async(order, admission))


@app.post("/balances")
async def balances(request: Request) -> dict[str, int]:
    return await orders.balances_async(await request.json())


@app.post("/reset")
async def reset(request: Request) -> bool:
    return await orders.reset_async(await request.json())


@app.post("/close")
async def close(request: Request) -> None:
    await orders.close_async(await request.json())
