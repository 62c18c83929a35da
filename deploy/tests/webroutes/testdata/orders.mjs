// What the applications in Node share. applications_test.go explains the orders that they follow.
import {once} from "node:events"
import {createRequire} from "node:module"
import {connect} from "node:net"
import {createInterface} from "node:readline"
import {Readable} from "node:stream"
import {Limiter} from "../../../../web/static/limiter.js"
import {Permitd} from "../../../../web/static/permitd.js"

/** Loads a package that `make tools` has installed. */
export const requireTool = createRequire(new URL("../../../clients/.venv/", import.meta.url))

const clients = new Map()

/** Returns the limiter of an order, and starts the timer of a busy one. */
export function limiterOf(order) {
  if (!clients.has(order.permitd)) clients.set(order.permitd, new Permitd(order.permitd))
  if (order.busy_ms) {
    setTimeout(() => {
      console.log(`busy ${order.limiter}`)
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, order.busy_ms)
    }, 50)
  }
  const {fail_open: failOpen, unavailable_after: unavailableAfter, ...options} = order.options
  return new Limiter(clients.get(order.permitd), order.limiter, {...options, failOpen, unavailableAfter})
}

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

/** Runs the handler of an order, and returns the body as a string or a stream. */
export async function bodyOf(order, admission) {
  if (order.handler === "fail") throw new Error("the handler fails")
  if (order.handler !== "answer") {
    const [host, port] = order.gate.split(":")
    const gate = connect(Number(port), host)
    if (order.handler === "stream") return Readable.from(piecesFrom(gate)).on("close", () => gate.destroy())
    await once(gate.resume(), "close")
  }
  if (typeof order.settle === "number") admission.settle(order.settle)
  return "ok"
}

async function* piecesFrom(gate) {
  for await (const line of createInterface({input: gate})) {
    if (line === "fail") throw new Error("the stream fails")
    yield `${line}\n`
  }
}
