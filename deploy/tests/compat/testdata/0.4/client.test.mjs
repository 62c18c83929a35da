// A program written for the JavaScript client of release 0.4. Arguments: the server's URL, and the client's file.
import assert from "node:assert/strict"
import process from "node:process"

const [url, file] = process.argv.slice(2)
const {Permitd} = await import(file)
const client = new Permitd(url)

const call = {cost: {tokens: 80}, key: "js"}
assert.equal((await client.consume("metered-js", call)).budgets.tokens.remaining, 20)
assert.ok((await client.consume("metered-js", call)).repeated)
await assert.rejects(client.consume("metered-js", {cost: {tokens: 80}}), {kind: "no_permit"})
const lease = await client.acquire("metered-js", {cost: {tokens: 20}, timeout: 60_000, releaseOnDisconnect: true})
await lease.release()
await client.close()
