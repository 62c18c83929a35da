import orders
import permitd
from flask import Flask, Response, request

app = Flask(__name__)
permitd.init_flask(app)


@app.post("/limited")
def limited() -> Response:
    order = request.get_json()
    orders.admit(order)
    return Response(orders.pieces(order) if order["handler"] == "stream" else orders.answer(order))


@app.post("/close")
def close() -> str:
    orders.close(request.get_json())
    return ""
