// A program written for the JavaScript client of release 0.2. Arguments: the server's URL, and the client's file.
import assert from "node:assert/strict"
import {once} from "node:events"
import process from "node:process"

const [url, file] = process.argv.slice(2)
const {Permitd} = await import(file)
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
await client.close()
