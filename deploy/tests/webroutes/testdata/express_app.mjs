import {pipeline} from "node:stream/promises"
import {bodyOf, closeClient, limiterOf, requireTool} from "./orders.mjs"

const express = requireTool("express")
const app = express().use(express.json())

const limit = (req, res, next) => limiterOf(req.body).middleware(req => req.body.user, req.body.call)(req, res, next)

app.post("/limited", limit, async (req, res) => {
  const body = await bodyOf(req.body)
  if (typeof body === "string") res.send(body)
  else await pipeline(body, res)
})

app.post("/close", async (req, res) => {
  await closeClient(req.body)
  res.end()
})

app.listen(Number(process.argv[2]), "127.0.0.1")
