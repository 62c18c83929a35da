// What the applications in Node share. applications_test.go explains the orders that they follow.
import {once} from "node:events"
import {connect} from "node:net"
import {createInterface} from "node:readline"
import {Readable} from "node:stream"
import {setTimeout as sleep} from "node:timers/promises"
import {Limiter, Refused} from "../../../../web/static/limiter.js"
import {Permitd} from "../../../../web/static/permitd.js"

const clients = new Map()
const latestAdmissions = new Map()

/** Returns the limiter of an order or of one of its meetings, and starts the timer of a busy order. */
export function limiterOf(order, meeting = order) {
  if (!clients.has(order.permitd)) clients.set(order.permitd, new Permitd(order.permitd))
  if (order.busy_ms) {
    setTimeout(() => {
      console.log(`busy ${order.limiter}`)
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, order.busy_ms)
    }, 50)
  }
  const {limiter, options} = {...order, ...meeting}
  const {fail_open: failOpen, unavailable_after: unavailableAfter, ...rest} = options
  return new Limiter(clients.get(order.permitd), limiter, {...rest, failOpen, unavailableAfter})
}

/** Returns the options of the call for one meeting of an order. */
export function callOf(order, meeting) {
  return {...meeting.call, also: meeting.also?.map(other => [limiterOf(order, other), other.user])}
}

/** Passes meetings of an order to admit, and returns the admission of the order's own. */
export async function admitEach(order, meetings, response) {
  let own
  for (const meeting of meetings) {
    const admission = await limiterOf(order, meeting).admit(meeting.user, {...callOf(order, meeting), response})
    if (meeting === order) own = admission
    else if ("settle" in meeting) admission.settle(meeting.settle)
  }
  return own
}

export const meetingsOf = order => [...order.earlier ?? [], order, ...order.later ?? []]

export async function closeClient(order) {
  const client = clients.get(order.permitd)
  clients.delete(order.permitd)
  await client?.close()
}

/** Returns what the user of an order has left, by budget. */
export async function remainingOf(order) {
  const balances = await limiterOf(order).balances(order.user, planOf(order))
  return Object.fromEntries(Object.entries(balances).map(([name, {remaining}]) => [name, remaining]))
}

export const reset = order => limiterOf(order).reset(order.user, planOf(order))

const planOf = ({call}) => call?.rate ? {rate: call.rate} : {}

/** Runs the handler of an order, and returns the body as a string or a stream. timeOut has an outer layer answer. */
export async function bodyOf(order, admission, timeOut) {
  const settled = order.late ? latestAdmissions.get(order.limiter) : admission
  latestAdmissions.set(order.limiter, admission)
  const settle = () => "settle" in order && (order.by_lease ? settled.lease : settled).settle(order.settle)
  if (order.handler === "fail") throw new Error("the handler fails")
  if (order.handler !== "answer") {
    const [host, port] = order.gate.split(":")
    const gate = connect(Number(port), host)
    if (order.handler === "stream") return Readable.from(piecesFrom(gate)).on("close", () => gate.destroy())
    const closed = once(gate.resume(), "close")
    if (order.handler === "linger") {
      closed.then(settle)
      return Readable.from(endlessPieces())
    }
    if (order.handler === "overdue") gate.once("connect", timeOut)
    await closed
  }
  settle()
  return "ok"
}

async function* endlessPieces() {
  for (; ; await sleep(20)) yield "more\n"
}

async function* piecesFrom(gate) {
  for await (const line of createInterface({input: gate})) {
    if (line === "fail") throw new Error("the stream fails")
    yield `${line}\n`
  }
}

/** Serves all routes for a framework whose routes take a Request and return a Response. */
export async function responseTo(route, request) {
  const order = await request.json()
  if (route === "limited") {
    const {promise: overdue, resolve} = Promise.withResolvers()
    const timeOut = () => resolve(new Response(null, {status: 504}))
    return Promise.race([respondToEach(order, meetingsOf(order), request, timeOut), overdue])
  }
  try {
    return Response.json(await {balances: remainingOf, reset, close: closeClient}[route](order) ?? null)
  } catch (error) {
    if (!(error instanceof Refused)) throw error
    return new Response(null, {status: error.status, headers: error.headers})
  }
}

async function respondToEach(order, [meeting, ...rest], request, timeOut, own) {
  if (!meeting) {
    const body = await bodyOf(order, own, timeOut)
    return new Response(typeof body === "string" ? body : Readable.toWeb(body).pipeThrough(new TextEncoderStream()))
  }
  return limiterOf(order, meeting).respond(meeting.user, {...callOf(order, meeting), request}, admission => {
    if (meeting !== order && "settle" in meeting) admission.settle(meeting.settle)
    return respondToEach(order, rest, request, timeOut, meeting === order ? admission : own)
  })
}
