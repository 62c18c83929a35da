import orders
import permitd
from fastapi import FastAPI, Request, Response
from fastapi.responses import StreamingResponse

app = FastAPI()
app.add_middleware(permitd.ASGIMiddleware)


@app.post("/limited")
async def limited(request: Request) -> Response:
    order = await request.json()
    admission = await orders.admit_async(order)
    if order["handler"] == "stream":
        return StreamingResponse(orders.pieces_async(order))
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
