// A route with a released JavaScript limiter. It takes the arguments of client.test.mjs.
import assert from "node:assert/strict"
import {once} from "node:events"
import {createServer} from "node:http"
import process from "node:process"
import {setTimeout} from "node:timers/promises"

const [url, file] = process.argv.slice(2)
const {Permitd} = await import(file)
const {Limiter, Refused} = await import(file.replace(/permitd\.js$/, "limiter.js"))
const client = new Permitd(url)
const chats = new Limiter(client, "chat-js", {rate: "1000/300d", concurrency: 1})
const remaining = async () => (await chats.balances("anna")).requests.remaining

// The route pays 1, and then an estimate, which it settles as 100. Its response lasts until the program ends it.
const answer = Promise.withResolvers()
const server = createServer(async (request, response) => {
  try {
    await chats.admit("anna", {response})
    const admission = await chats.admit("anna", {cost: Number(request.url.slice(1)), response})
    response.write("an ")
    admission.settle(100)
    response.end(await answer.promise)
  } catch (error) {
    if (!(error instanceof Refused)) throw error
    response.writeHead(error.status).end()
  }
})
await once(server.listen(0, "127.0.0.1"), "listening")
const chat = estimate => fetch(`http://127.0.0.1:${server.address().port}/${estimate}`)

const first = await chat(800)
assert.equal((await chat(1)).status, 429)
answer.resolve("answer")
assert.equal(await first.text(), "an answer")
while (await remaining() !== 899) await setTimeout(10) // The release reports the real cost.

assert.equal((await chat(950)).status, 429)
assert.ok(await chats.reset("anna"))
assert.equal(await remaining(), 1000)
server.close()
await client.close()
