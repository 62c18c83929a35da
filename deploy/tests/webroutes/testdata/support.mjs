// What the files *.test.mjs share. javascript_test.go runs them, with a server in PERMITD_URL.
import assert from "node:assert/strict"
import {once} from "node:events"
import {createServer} from "node:http"
import {setTimeout as sleep} from "node:timers/promises"
import {Permitd} from "../../../../web/static/permitd.js"
import {requireTool} from "./tools.mjs"

export const express = requireTool("express")
export const {Hono} = requireTool("hono")
export const fastify = requireTool("fastify")

// A slow machine must not look like an outage.
export const patience = 60_000
export const hourly = {rate: "1/h", unavailableAfter: patience}
export const thousand = {rate: "1000/365d", unavailableAfter: patience}
export const oneAtATime = {concurrency: 1, wait: patience, unavailableAfter: patience}

export function newClient(t, options) {
  const permits = new Permitd(undefined, options)
  t.after(() => permits.close())
  return permits
}

/** Returns a function that returns the warnings so far. */
export function recordWarnings(t) {
  const {mock} = t.mock.method(console, "warn", () => {})
  return () => mock.calls.map(call => call.arguments[0])
}

/** Serves a handler for the rest of a test, and returns its URL. */
export async function serve(t, handler) {
  const server = createServer(handler).listen(0, "127.0.0.1")
  t.after(() => server.close().closeAllConnections())
  await once(server, "listening")
  return new URL(`http://127.0.0.1:${server.address().port}`)
}

/** Serves an application of Fastify for the rest of a test, and returns its URL. */
export async function listen(t, app) {
  t.after(() => {
    app.server.closeAllConnections?.()
    return app.close()
  })
  return new URL(await app.listen({port: 0, host: "127.0.0.1"}))
}

export async function callAPI(method, path, body) {
  const request = {method, headers: {"Content-Type": "application/json"}, body: JSON.stringify(body)}
  const response = await fetch(`${process.env.PERMITD_URL}/v1/${path}`, request)
  assert.ok(response.ok, `${method} ${path}: got the status ${response.status}, want a success`)
  return response.json()
}

/** Returns how many requests a user has left. The server has then read all that the limiter's client has sent. */
export const remainingOf = async (limiter, user = "anna") => (await limiter.balances(user)).requests.remaining

/** Waits until so many permits are in use, but less long than the limiter waits for a handler that never responds. */
export async function awaitInUse(semaphore, want) {
  for (const deadline = Date.now() + 25_000; ; await sleep(10)) {
    const got = (await callAPI("GET", `semaphores/${encodeURIComponent(semaphore)}`)).status.in_use
    if (got === want) return
    assert.ok(Date.now() < deadline, `${semaphore} has ${got} permits in use, want ${want}`)
  }
}
