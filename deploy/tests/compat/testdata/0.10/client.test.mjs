// A program written for the JavaScript client of release 0.10. Arguments: the server's URL, and the client's file.
import assert from "node:assert/strict"
import process from "node:process"

const [url, file] = process.argv.slice(2)
const {Permitd} = await import(file)
const client = new Permitd(url)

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
