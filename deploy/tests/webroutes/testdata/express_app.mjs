import {pipeline} from "node:stream/promises"
import {admitEach, bodyOf, callOf, closeClient, limiterOf, meetingsOf, remainingOf, reset} from "./orders.mjs"
import {requireTool} from "./tools.mjs"

const express = requireTool("express")
const app = express().use(express.json())

/** Passes a request through the middlewares of its order. */
function limit(req, res, next) {
  const order = req.body
  const meetings = order.explicit ? order.earlier ?? [] : meetingsOf(order)
  if (meetings.length === 0) return next()
  const middlewareOf = meeting => limiterOf(order, meeting).middleware(() => meeting.user, callOf(order, meeting))
  express.Router().use(meetings.map(middlewareOf))(req, res, next)
}

app.post("/limited", limit, async ({body: order, permitd}, res) => {
  const admission = order.explicit ? await admitEach(order, [order, ...order.later ?? []], res) : permitd
  const body = await bodyOf(order, admission, () => res.sendStatus(504))
  if (res.headersSent) return
  if (typeof body === "string") res.send(body)
  else await pipeline(body, res)
})

app.post("/balances", async (req, res) => res.json(await remainingOf(req.body)))
app.post("/reset", async (req, res) => res.json(await reset(req.body)))

app.post("/close", async (req, res) => {
  await closeClient(req.body)
  res.end()
})

app.listen(Number(process.argv[2]), "127.0.0.1")
