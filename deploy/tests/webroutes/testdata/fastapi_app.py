import orders
import permitd
from fastapi import FastAPI, Request, Response
from fastapi.responses import StreamingResponse

app = FastAPI()
app.add_middleware(permitd.ASGIMiddleware)


@app.post("/limited")
async def limited(request: Request) -> Response:
    order = await request.json()
    await orders.admit_async(order)
    if order["handler"] == "stream":
        return StreamingResponse(orders.pieces_async(order))
    return Response(await orders.answer_async(order))


@app.post("/close")
async def close(request: Request) -> None:
    await orders.close_async(await request.json())
