// A program for the last release's JavaScript client. Arguments: the server's URL, and the client's file.
import assert from "node:assert/strict"
import {once} from "node:events"
import process from "node:process"

const [url, file] = process.argv.slice(2)
const {Permitd} = await import(file)
const {Limiter} = await import(file.replace(/permitd\.js$/, "limiter.js"))
const client = new Permitd(url)

const first = await client.acquire("js", {limit: 2, permits: 2})
assert.deepEqual(first.slots, [0, 1])
await assert.rejects(client.acquire("js", {wait: 0}), {kind: "no_permit", status: 423})
const state = await new Promise(resolve => client.watch("semaphore:js", resolve))
assert.equal(state.leases[0].id, first.id)

const second = await client.acquire("js", {onWaiting: () => first.release()})
assert.ok(second.fence > first.fence)
await Promise.all([once(second.signal, "abort"), fetch(`${url}/v1/semaphores/js/leases/${second.id}`, {method: "DELETE"})])
assert.equal(second.signal.reason.reason, "broken")

const call = {cost: {tokens: 80}, key: "js"}
assert.equal((await client.consume("metered-js", call)).budgets.tokens.remaining, 20)
assert.ok((await client.consume("metered-js", call)).repeated)
await assert.rejects(client.consume("metered-js", {cost: {tokens: 80}}), {kind: "no_permit"})
const lease = await client.acquire("metered-js", {cost: {tokens: 20}, timeout: 60_000, releaseOnDisconnect: true})
await lease.release()
assert.equal((await client.consume("sms-js", {rate: "5/300d"})).budgets.requests.remaining, 4)

const rate = "100/300d;1/366d"
await client.consume("listed-js", {rate, peek: true})
await client.consume("listed-js", {rate, peek: false})
await assert.rejects(client.consume("listed-js", {rate}), {kind: "no_permit"})
await client.consume("listed-js", {rate, refill: true})
await client.consume("listed-js", {rate})

const logins = new Limiter(client, "login-js", {rate: "5/300d"})
await logins.admit("anna")
assert.equal((await logins.balances("anna")).requests.remaining, 4)

const unfinished = await client.acquire("again-js", {limit: 1, key: "again-js", takeOver: true})
unfinished.markUnfinished()
await unfinished.release()
const again = await client.acquire("again-js", {key: "again-js"})
assert.ok(again.fence > unfinished.fence)
again.backoff("1m")
await again.release()
await assert.rejects(client.acquire("again-js", {wait: 0}), {kind: "no_permit"})

const options = {limit: 1, wait: 0}
const failure = new Error("the work failed")
await assert.rejects(client.holding("gate-js", options, () => Promise.reject(failure)), failure)
const weight = await client.holding("gate-js", options, async lease => {
  await assert.rejects(client.acquire("gate-js", options), {kind: "no_permit"})
  return lease.permits[0].weight
})
assert.equal(weight, 1)
assert.equal(await client.holding("gate-js", () => "done"), "done")
await client.close()
