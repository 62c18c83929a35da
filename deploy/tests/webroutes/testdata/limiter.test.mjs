// What only the JavaScript limiter can get wrong. javascript_test.go runs this file, with a server in PERMITD_URL.
import assert from "node:assert/strict"
import {spawnSync} from "node:child_process"
import {subscribe} from "node:diagnostics_channel"
import {once} from "node:events"
import {createServer} from "node:http"
import http2 from "node:http2"
import {connect} from "node:net"
import {Readable} from "node:stream"
import test from "node:test"
import {setTimeout as sleep} from "node:timers/promises"
import {Limiter} from "../../../../web/static/limiter.js"
import {Permitd} from "../../../../web/static/permitd.js"
import {requireTool} from "./orders.mjs"

const express = requireTool("express")
const fastify = requireTool("fastify")

// A slow machine must not look like an outage.
const patience = 60_000
const hourly = {rate: "1/h", unavailableAfter: patience}
const oneAtATime = {concurrency: 1, wait: patience, unavailableAfter: patience}

function newClient(t) {
  const permits = new Permitd()
  t.after(() => permits.close())
  return permits
}

/** Returns a function that returns the warnings so far. */
function recordWarnings(t) {
  const {mock} = t.mock.method(console, "warn", () => {})
  return () => mock.calls.map(call => call.arguments[0])
}

/** Serves a handler for the rest of a test, and returns its URL. */
async function serve(t, handler) {
  const server = createServer(handler).listen(0, "127.0.0.1")
  t.after(() => server.close().closeAllConnections())
  await once(server, "listening")
  return new URL(`http://127.0.0.1:${server.address().port}`)
}

async function callAPI(method, path, body) {
  const request = {method, headers: {"Content-Type": "application/json"}, body: JSON.stringify(body)}
  const response = await fetch(`${process.env.PERMITD_URL}/v1/${path}`, request)
  assert.ok(response.ok, `${method} ${path}: got the status ${response.status}, want a success`)
  return response.json()
}

/** Waits until so many permits are in use, but less long than the limiter waits for a handler that never responds. */
async function awaitInUse(semaphore, want) {
  for (const deadline = Date.now() + 25_000; ; await sleep(10)) {
    const got = (await callAPI("GET", `semaphores/${encodeURIComponent(semaphore)}`)).status.in_use
    if (got === want) return
    assert.ok(Date.now() < deadline, `${semaphore} has ${got} permits in use, want ${want}`)
  }
}

test("the constructor refuses what would not limit as expected", t => {
  const permits = newClient(t)
  for (const [options, message] of [
    [{limit: 5}, /use rate: "100\/m" for requests over time, or concurrency: 2/],
    [{max: 5}, /takes no max, only rate, /],
    [{key: "anna"}, /takes no key/],
    [{rate: 5}, /rate must be a string/],
    [{rate: undefined}, /rate must be a string/],
    [{concurrency: 0}, /concurrency must be a whole number/],
    [{concurrency: "2"}, /concurrency must be a whole number/],
    [{rate: "5/m", concurrency: undefined}, /concurrency must be a whole number/],
    [{failOpen: "false"}, /failOpen must be true or false/],
    [{wait: "soon"}, /wait must be a duration/],
    [{unavailableAfter: 0}, /unavailableAfter must be positive/],
    ["5/m", /takes options such as/],
    [new Map([["rate", "5/m"]]), /takes options such as/],
  ]) {
    assert.throws(() => new Limiter(permits, "wrong", options), message)
  }
  assert.throws(() => new Limiter("search", {rate: "5/m"}), /takes a client and a name/)
  assert.throws(() => new Limiter(permits, "x".repeat(183), hourly), /at most 182 bytes/)
})

test("limiters with one name need the same options, in any order", t => {
  const permits = newClient(t)
  new Limiter(permits, "same", {rate: "5/m", wait: "1s", attributes: {a: "1", b: "2"}})

  new Limiter(permits, "same", {attributes: {b: "2", a: "1"}, wait: 1000, rate: "5/m"})
  assert.throws(() => new Limiter(permits, "same", {rate: "6/m"}), /has a limiter same with other options/)
})

test("a call refuses what would not limit as expected", async t => {
  const limiter = new Limiter(newClient(t), "calls", oneAtATime)

  await assert.rejects(limiter.admit("anna"), /concurrency needs it/)
  await assert.rejects(limiter.admit("anna", {response: {}}), /must be Node's response or Fastify's reply/)
  await assert.rejects(limiter.admit("anna", {concurrency: 2}), /admit takes no concurrency/)
  assert.throws(() => limiter.middleware(() => "anna", {failOpen: true}), /middleware takes no failOpen/)
  assert.throws(() => limiter.middleware({rate: "5/m"}), /middleware takes a function/)
})

test("an undefined option of a call leaves the limiter's in place", async t => {
  const limiter = new Limiter(newClient(t), "costly", {...hourly, rate: "10/h", cost: {requests: 4}})

  const {headers} = await limiter.admit(7n, {cost: undefined})

  assert.match(headers.RateLimit, /^"requests";a=6;/)
})

test("a response is cut off if nobody awaits its admit", async t => {
  const warnings = recordWarnings(t)
  const limiter = new Limiter(newClient(t), "await", hourly)
  const url = await serve(t, (request, response) => {
    limiter.admit("anna", {response})
    response.end("found")
  })

  for (let i = 0; i < 3; i++) await assert.rejects(fetch(url), /fetch failed/)

  await assert.rejects(limiter.admit("anna"), {status: 429}) // The unawaited refusals have not ended the process.
  assert.equal(warnings().length, 1)
  assert.match(warnings()[0], /the limiter await cuts off a response, because admit was called without await/)
})

test("an admit may be awaited late, or only caught", async t => {
  const limiter = new Limiter(newClient(t), "awaited-late", hourly)
  const url = await serve(t, async (request, response) => {
    const admission = limiter.admit("anna", {response})
    await limiter.admit("anna", {cost: {requests: 0}}).catch(() => {})
    limiter.admit("ben", {response}).catch(() => {})
    await admission.catch(refused => response.statusCode = refused.status)
    response.end()
  })

  assert.deepEqual([(await fetch(url)).status, (await fetch(url)).status], [200, 429])
})

test("without a response, an admit that nobody awaits ends the process", () => {
  const program = `
    import {Limiter} from "${import.meta.resolve("../../../../web/static/limiter.js")}"
    import {Permitd} from "${import.meta.resolve("../../../../web/static/permitd.js")}"
    new Limiter(new Permitd(), "unawaited", {rate: "100/h"}).admit("anna")
    setTimeout(() => {}, ${patience})`

  const {status, stderr} = spawnSync(process.execPath, ["--input-type=module", "--eval", program], {encoding: "utf8"})

  assert.equal(status, 1)
  assert.match(stderr, /TypeError: admit was called without await/)
})

test("a budget that is only observed is in no header", async t => {
  const definition = {limit: 1, observe_only: true, budgets: {requests: {rate: "1/h"}}}
  await callAPI("PUT", `semaphores/${encodeURIComponent("trial/anna")}`, definition)
  for (const options of [{unavailableAfter: patience}, oneAtATime]) {
    const limiter = new Limiter(newClient(t), "trial", options)
    const url = await serve(t, express().use(limiter.middleware(() => "anna"), (req, res) => res.end()))

    const {status, headers} = await fetch(url)

    assert.deepEqual([status, headers.get("RateLimit")], [200, null])
  }
})

test("a policy's denial has the policy's status", async t => {
  const policy = {name: "builtin:size", config: "bytes 1000"}
  await callAPI("PUT", `semaphores/${encodeURIComponent("uploads/anna")}`, {limit: 5, policy})
  const limiter = new Limiter(newClient(t), "uploads", oneAtATime)
  const url = await serve(t, express().use(limiter.middleware(() => "anna", {attributes: {bytes: "lots"}})))

  const response = await fetch(url)

  assert.deepEqual([response.status, await response.json()], [403, {title: "Forbidden", status: 403}])
})

test("the calls of one turn share a write, and the client's other calls leave immediately", async t => {
  let socket
  subscribe("undici:client:sendHeaders", message => socket = message.socket)
  const permits = newClient(t)
  const limiter = new Limiter(permits, "batch", hourly)
  await limiter.admit("first")
  const {mock: joinedWrites} = t.mock.method(socket, "_writev")

  const admissions = ["anna", "ben", "carl"].map(user => limiter.admit(user))
  const before = socket.bytesWritten
  const consumed = permits.consume("unbatched", {rate: "1/h"})
  assert.ok(socket.bytesWritten > before && socket.writableLength === 0, "consume has not left, want it sent")
  await Promise.all([...admissions, consumed])

  assert.deepEqual(joinedWrites.calls.map(call => call.arguments[0].length), [3])
})

test("Express does not run the handler whatever the function for the user throws", async t => {
  const limiter = new Limiter(newClient(t), "thrown", hourly)
  for (const thrown of [undefined, "route"]) {
    const app = express().set("env", "test")
    const url = await serve(t, app.use(limiter.middleware(() => Promise.reject(thrown)), (req, res) => res.end()))

    assert.equal((await fetch(url)).status, 500)
  }
})

test("Express answers a Refused from admit", async t => {
  const limiter = new Limiter(newClient(t), "inline", hourly)
  const url = await serve(t, express().set("env", "test").use(async (req, res) => {
    await limiter.admit("anna", {response: res})
    res.end()
  }))

  const [first, second] = [await fetch(url), await fetch(url)]

  assert.deepEqual([first.status, second.status, second.headers.has("Retry-After")], [200, 429, true])
})

test("the middleware is also a hook of Fastify, and inject releases its permit", async t => {
  const limiter = new Limiter(newClient(t), "inject", {...oneAtATime, rate: "1/h", wait: 0})
  const app = fastify().get("/", {preHandler: limiter.middleware(() => "anna")}, async req => req.permitd.lease.slots)

  const [first, second] = [await app.inject("/"), await app.inject("/")]

  assert.deepEqual([first.statusCode, first.json(), second.statusCode], [200, [0], 429])
  await awaitInUse("inject/anna", 0)
})

test("a stream that begins after its caller has left frees the permit", async t => {
  const limiter = new Limiter(newClient(t), "late", oneAtATime)
  const url = await serve(t, async (req, res) => {
    await limiter.admit("anna", {response: res})
    caller.destroy()
    await once(res, "close")
    Readable.from(["one", "two"], {objectMode: false}).pipe(res)
    piped.resolve()
  })
  const piped = Promise.withResolvers()
  const caller = connect(url.port, url.hostname)

  caller.write("GET / HTTP/1.1\r\nHost: test\r\n\r\n")
  await piped.promise

  await awaitInUse("late/anna", 0)
})

test("with HTTP/2, a handler frees the permit when it responds to a caller that has left", async t => {
  const limiter = new Limiter(newClient(t), "http2", oneAtATime)
  const left = Promise.withResolvers()
  const app = fastify({http2: true}).get("/", async (req, reply) => {
    await limiter.admit("anna", {response: reply})
    caller.destroy()
    await once(reply.raw, "close")
    left.resolve()
    return "ok"
  })
  t.after(() => app.close())
  const caller = http2.connect(await app.listen({port: 0, host: "127.0.0.1"}))

  caller.request({":path": "/"})
  await left.promise

  await awaitInUse("http2/anna", 0)
})

test("pipelined requests free their permits when the connection closes", async t => {
  const limiter = new Limiter(newClient(t), "pipelined", {...oneAtATime, concurrency: 2})
  const bothAdmitted = Promise.withResolvers()
  let admitted = 0
  const url = await serve(t, async (req, res) => {
    await limiter.admit("anna", {response: res})
    res.write("first")
    if (++admitted === 2) bothAdmitted.resolve()
  })
  const caller = connect(url.port, url.hostname)
  caller.write("GET / HTTP/1.1\r\nHost: test\r\n\r\n".repeat(2))
  await bothAdmitted.promise

  caller.destroy()

  await awaitInUse("pipelined/anna", 0)
})

// If the time in the queue counted, a short restart would be an outage, and give 503 to all users.
test("a failed connection is retried, also after a long time in the queue", async t => {
  const warnings = recordWarnings(t)
  const unavailableAfter = 1000
  const permits = newClient(t)
  const {mock} = t.mock.method(permits, "consume", async () => ({budgets: {requests: {quota: 1, window_ms: 1000}}}))
  mock.mockImplementationOnce(async (semaphore, {onWaiting}) => {
    onWaiting({ahead: 0})
    await sleep(unavailableAfter)
    const error = Object.assign(new Error("the connection is refused"), {kind: "unavailable"})
    onWaiting({error})
    throw error
  })

  await new Limiter(permits, "queued", {rate: "1/s", wait: unavailableAfter, unavailableAfter}).admit("anna")

  assert.deepEqual([mock.callCount(), warnings()], [2, []])
})

test("an outage does not keep a program alive", () => {
  const program = `
    const {Permitd} = await import("${import.meta.resolve("../../../../web/static/permitd.js")}")
    const {Limiter} = await import("${import.meta.resolve("../../../../web/static/limiter.js")}")
    const limiter = new Limiter(new Permitd("${process.env.DEAD_URL}"), "down", {rate: "1/h", unavailableAfter: 300})
    console.log(await limiter.admit("anna").catch(error => error.status))`

  const {status, stdout} = spawnSync(process.execPath, ["--input-type=module", "--eval", program], {timeout: patience})

  assert.deepEqual([status, String(stdout)], [0, "503\n"])
})
