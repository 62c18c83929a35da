import orders
import permitd
from flask import Flask, Response, jsonify, request

app = Flask(__name__)
permitd.init_flask(app)


@app.post("/limited")
def limited() -> Response:
    order = request.get_json()
    admission = orders.admit(order)
    return Response(orders.body(order, admission) or orders.answer(order, admission))


@app.post("/balances")
def balances() -> Response:
    return jsonify(orders.balances(request.get_json()))


@app.post("/reset")
def reset() -> Response:
    return jsonify(orders.reset(request.get_json()))


@app.post("/close")
def close() -> str:
    orders.close(request.get_json())
    return ""
