// Runs testdata/window_cases.txt against the JavaScript library, with a fake clock and a fake WebSocket. It prints
// nothing if all is well.
import {readFileSync} from "node:fs"
import process from "node:process"
import {setImmediate as nextRound} from "node:timers/promises"

let time = 1_000_000
performance.now = () => time
// No case reaches a timer, and real time must not either.
globalThis.setTimeout = globalThis.setInterval = () => ({ref() {}, unref() {}})

let socket
globalThis.WebSocket = class {
  static OPEN = 1
  readyState = 1
  sent = []

  constructor() {
    socket = this
  }

  send(text) {
    this.sent.push(JSON.parse(text))
  }
}

const {Permitd} = await import("../../../web/static/permitd.js")

// The server's clock is this far ahead of the client's.
const clockAhead = 3_600_000

const features = [
  "revoke", "budgets", "consume", "calls", "exclusive_key", "nested_in", "release_call", "unfinished", "stay", "rate",
  "rate_list", "peek", "refill", "per_user", "deliberate", "any", "limiter", "quota_backoff",
]

// Case plays the server.
class Case {
  #client = new Permitd("http://127.0.0.1:1")
  // This has the ref of each request that was sent.
  #refs = []
  #markerSentAt
  #watchedRef
  #failure
  #priority

  #receive(message) {
    socket.onmessage({data: JSON.stringify(message)})
  }

  #call(semaphore, options) {
    return this.#client.acquire(semaphore, {
      ...options, priority: this.#priority, timeout: Number(options.timeout) || undefined,
    })
  }

  // A watch opens the connection, and takes no room in the window.
  async connect(roundTrip) {
    this.#client.watch("semaphores", {})
    await nextRound()
    socket.onopen()
    this.#receive({type: "welcome", features})
    const readAt = time + clockAhead
    this.after(roundTrip)
    this.#receive({type: "pong", ref: "ping", clock_ms: readAt})
  }

  after(millis) {
    time += Number(millis)
  }

  priority(points) {
    this.#priority = Number(points)
  }

  calls(count, timeout) {
    for (let i = 0; i < count; i++) void this.#call("db", {timeout})
  }

  leave() {
    const caller = new AbortController()
    this.#call("db", {signal: caller.signal}).catch(() => {})
    caller.abort()
  }

  read(number) {
    this.#receive({type: "waiting", ref: this.#refs[number - 1], ahead: 10, ahead_total: 10})
  }

  pong(millis, readDelay) {
    time = this.#markerSentAt + Number(millis)
    const clock = readDelay === "-" ? undefined : this.#markerSentAt + Number(readDelay) + clockAhead
    this.#receive({type: "pong", ref: "marker", clock_ms: clock})
  }

  watch(wait, timeout) {
    this.#call("watched", {wait: Number(wait), timeout}).catch(error => this.#failure = error.kind)
  }

  waiting(ahead, total) {
    this.#receive({type: "waiting", ref: this.#watchedRef, ahead: Number(ahead), ahead_total: Number(total)})
  }

  refuse(kind) {
    this.#receive({type: "refused", ref: this.#watchedRef, status: 409, kind})
  }

  // effects describes what the client has done since the last call.
  effects() {
    const sent = socket.sent.splice(0)
    const requests = sent.filter(m => m.type === "acquire")
    const markers = sent.filter(m => m.ref === "marker")
    const watched = requests.find(m => m.semaphore === "watched")
    this.#refs.push(...requests.map(m => m.ref))
    if (markers.length > 0) this.#markerSentAt = time
    this.#watchedRef = watched?.ref ?? this.#watchedRef
    const wait = watched && parseInt(watched.wait)
    const effects = {requests: requests.length, markers: markers.length, wait, fails: this.#failure}
    this.#failure = undefined
    return Object.entries(effects).filter(([, value]) => value).map(effect => effect.join("=")).join(" ")
  }
}

for (const text of readFileSync("testdata/window_cases.txt", "utf8").split("\n== ").slice(1)) {
  const [name, ...lines] = text.trim().split("\n")
  const testCase = new Case()
  for (const [i, line] of lines.entries()) {
    const [step, want = ""] = line.split("=>").map(part => part.trim())
    const [verb, ...args] = step.split(" ")
    await testCase[verb](...args)
    await nextRound()
    const got = testCase.effects()
    if (got !== want) {
      console.log(`${name}: step ${i + 1}, ${step}: got "${got}", want "${want}"`)
      process.exitCode = 1
      break
    }
  }
}
