// The calls that the JavaScript client for older runtimes lacks. It takes the arguments of client.test.mjs.
import assert from "node:assert/strict"
import process from "node:process"
import {setTimeout} from "node:timers/promises"

const [url, file] = process.argv.slice(2)
const {Permitd} = await import(file)
const {Limiter} = await import(file.replace(/permitd\.js$/, "limiter.js"))
const client = new Permitd(url)

await client.acquire("a-js", {limit: 1})
assert.equal((await client.acquireAny(["a-js", "b-js"], {limit: 1})).semaphore, "b-js")

const job = {limit: 1, key: "once-js"}
const lease = await client.acquire("once-js", job)
lease.markFinished()
await lease.release()
await assert.rejects(client.acquire("once-js", job), {kind: "lease_released"})

const searches = new Limiter(client, "search-js", {rate: "1/300d"})
const search = () => searches.respond("anna", {request: new Request(url)}, () => new Response("found"))
assert.equal(await (await search()).text(), "found")
assert.equal((await search()).status, 429)

// A member's calls also count for the company, whose refusal refunds the member.
const members = new Limiter(client, "member-js", {rate: "5/300d"})
const also = [[new Limiter(client, "company-js", {rate: "1/300d"}), "acme"]]
const ask = () => members.respond("anna", {request: new Request(url), also}, () => new Response("answer"))
assert.equal(await (await ask()).text(), "answer")
assert.equal((await ask()).status, 429)
while ((await members.balances("anna")).requests.remaining !== 4) await setTimeout(10)
await client.close()
