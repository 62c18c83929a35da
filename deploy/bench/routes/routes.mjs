// The limited routes of limiters.go, with node:http. LIMITER_URL is permitd's URL. The arguments are the library's
// directory and the port.
import {createServer} from "node:http"
import process from "node:process"

const [library, port] = process.argv.slice(2)
const {Permitd} = await import(`${library}/permitd.js`)
const {Limiter} = await import(`${library}/limiter.js`)

const permits = new Permitd(process.env.LIMITER_URL)
const searches = new Limiter(permits, "search", {rate: "1000000/m", unavailableAfter: 60_000})
const chats = new Limiter(permits, "chat", {rate: "1000000000/m", concurrency: 100, unavailableAfter: 60_000})

/** @param {{settle: (tokens: number) => void}} admission */
function* streamAnswer(admission) {
  for (let i = 0; i < 10; i++) yield new Uint8Array(10)
  admission.settle(100)
}

/** @type {Record<string, (user: string, response: import("node:http").ServerResponse) => Promise<void>>} */
const routes = {
  async "/search"(user, response) {
    await searches.admit(user, {response})
    response.end("ok")
  },
  async "/chat"(user, response) {
    const admission = await chats.admit(user, {cost: 800, response})
    admission.settle(100)
    response.end("ok")
  },
  async "/respond"(user, response) {
    /** @param {Parameters<typeof streamAnswer>[0]} admission */
    const handler = admission => new Response(ReadableStream.from(streamAnswer(admission)))
    const answer = await chats.respond(user, {request: new Request("http://127.0.0.1/respond"), cost: 800}, handler)
    response.writeHead(answer.status, Object.fromEntries(answer.headers)).end(await answer.bytes())
  },
}

const server = createServer((request, response) => routes[request.url](request.headers["x-user"], response))
server.keepAliveTimeout = 600_000 // The connections are idle during the other side's turns.
server.listen(Number(port), "127.0.0.1")
