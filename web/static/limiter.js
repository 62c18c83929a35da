// The module permitd/limiter limits each user of a web route, in Node, Bun and Deno. limiter.d.ts documents what it
// exports. Its statuses and headers are those of the Python library's Limiter.
//
// A request passes Limiter from top to bottom. The parts below it keep the state that limiters share, send calls
// together, follow a response to its end, and make a user's name and the headers.

import {isUnavailable, LostError, Problem} from "./permitd.js"

/** @import {Balance, Consumed, Lease, Permitd, Request} from "./permitd.js" */
/** @import * as api from "./limiter.js" */

/** @typedef {any} Response It is a ServerResponse of Node, whose types this package does not depend on. */

// All times here are milliseconds.
// A caller can send its next request before its last one has released the permit, so a request waits a little.
const concurrencyWait = 100
const unavailableAfterDefault = 5000
// After a failed connection, a request pauses for retryDelay, and then has at least attemptTimeMin.
const retryDelay = 100
const attemptTimeMin = 250
// probeInterval is the pause between two probes of an unavailable server.
const probeInterval = 250
// After a disconnect, a handler keeps its permit for at most this long.
const handlerTimeMax = 30_000
// Without a response, the program must await admit at the latest this long after its verdict.
const awaitTimeMax = 5000

const semaphoreBytesMax = 200
const hashLength = 16
// A limiter's name leaves room for a slash, a tilde and a hash.
const limiterBytesMax = semaphoreBytesMax - hashLength - 2
// The server refuses these characters in a name.
const unprintable = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\p{Cs}]/gu
// At most so many limiters of a client are remembered.
const limitersMax = 1000
// headerIntegerMax is the largest integer of a structured field (RFC 9651).
const headerIntegerMax = 999_999_999_999_999

const callOptions = ["rate", "cost", "attributes", "priority", "holder", "wait"]

/** @type {(name: string) => any} It returns a module of Node. An import would need a second form for Jest. */
const builtin = name => /** @type {any} */ (globalThis).process.getBuiltinModule(name)

// These keep running in real time, as the server does, when a test fakes the global ones.
const {setTimeout, setImmediate, clearTimeout} = builtin("node:timers")
const {performance} = builtin("node:perf_hooks")

const {Buffer} = builtin("node:buffer")

/** @implements {api.Refused} */
export class Refused extends Error {
  /**
   * @param {number} status
   * @param {Record<string, string>} [headers]
   */
  constructor(status, headers = {}) {
    super(status === 429 ? "too many requests" : "the request is refused")
    this.name = "Refused"
    this.status = status
    this.headers = headers
  }
}

/** @implements {api.Limiter} */
export class Limiter {
  #client
  #name
  #defaults
  #concurrency
  #failOpen
  #unavailableAfter
  #shared

  /**
   * @param {Permitd} client
   * @param {string} name
   * @param {api.LimiterOptions} [options]
   */
  constructor(client, name, options = {}) {
    if (typeof client?.consume !== "function" || typeof name !== "string" || !name) {
      throw new TypeError(`a limiter takes a client and a name, as in new Limiter(permits, "search", {rate: "100/m"})`)
    }
    if (Buffer.byteLength(name) > limiterBytesMax || name.search(unprintable) >= 0) {
      throw new RangeError(`the name of a limiter must be printable, and have at most ${limiterBytesMax} bytes`)
    }
    const {concurrency, failOpen = false, unavailableAfter = unavailableAfterDefault, ...defaults} =
      checkedOptions(options, "a limiter", ["concurrency", "failOpen", "unavailableAfter"])
    // An undefined concurrency is refused too, because a misspelt setting would otherwise lift the limit.
    if ("concurrency" in options && !(Number.isInteger(concurrency) && Number(concurrency) > 0)) {
      throw new TypeError("concurrency must be a whole number from 1")
    }
    if (typeof failOpen !== "boolean") throw new TypeError("failOpen must be true or false")
    this.#client = client
    this.#name = name
    this.#defaults = {wait: concurrency ? concurrencyWait : 0, ...defaults}
    this.#concurrency = concurrency
    this.#failOpen = failOpen
    this.#unavailableAfter = milliseconds("unavailableAfter", unavailableAfter)
    if (this.#unavailableAfter === 0) throw new RangeError("unavailableAfter must be positive")
    this.#shared = SharedState.of(client, name, [this.#defaults, concurrency, failOpen, this.#unavailableAfter])
  }

  /**
   * @param {(req: any, res: any) => unknown} userOf
   * @param {api.CallOptions} [options]
   * @returns {(req: any, res: any, next: (error?: unknown) => void) => void}
   */
  middleware(userOf, options = {}) {
    if (typeof userOf !== "function") throw new TypeError("middleware takes a function such as req => req.user.id")
    const overrides = checkedOptions(options, "middleware")
    return (req, res, next) => {
      const admit = async () => {
        req.permitd = await this.#admit(await userOf(req, res), overrides, res)
      }
      admit().then(() => next(), error => {
        // Fastify's reply has no writeHead, and Fastify answers the error itself.
        if (!(error instanceof Refused) || !res.writeHead || res.headersSent) return next(asError(error))
        res.writeHead(error.status, {...error.headers, "Content-Type": "application/problem+json"})
        res.end(JSON.stringify({title: builtin("node:http").STATUS_CODES[error.status], status: error.status}))
      })
    }
  }

  /**
   * @param {api.User} user
   * @param {api.CallOptions & {response?: object}} [options]
   * @returns {Promise<api.Admission>}
   */
  admit(user, options = {}) {
    const admit = async () => {
      const {response, ...overrides} = checkedOptions(options, "admit", ["response"])
      return this.#admit(user, overrides, response)
    }
    const reply = /** @type {Response} */ (options?.response)
    return expectAwait(admit(), reply?.raw ?? reply, () => {
      this.#shared.warnOnce("await", "cuts off a response, because admit was called without await")
    })
  }

  /**
   * @param {unknown} user
   * @param {api.CallOptions} overrides
   * @param {any} reply is Node's response, Fastify's reply, or undefined.
   * @returns {Promise<api.Admission>}
   */
  async #admit(user, overrides, reply) {
    const response = reply?.raw ?? reply
    if ((reply || this.#concurrency) && !response?.req?.socket) {
      throw new TypeError("the option response must be Node's response or Fastify's reply, and concurrency needs it")
    }
    const semaphore = semaphoreOf(this.#name, user)
    const options = {...this.#defaults, ...overrides}
    if (!this.#shared.hasOutage) {
      try {
        return this.#accept(await inBatch(() => this.#request(semaphore, options, response)), semaphore, response)
      } catch (error) {
        if (!isUnavailable(error)) throw this.#explain(error)
        if (!this.#shared.hasOutage) this.#sitOutOutage(/** @type {Error} */ (error))
      }
    }
    return this.#admitInOutage(semaphore, response)
  }

  /**
   * Returns a grant. It asks again after a limit_mismatch, and after a failed connection unless it may fail open.
   * @param {string} semaphore
   * @param {api.CallOptions} options
   * @param {Response} response
   * @returns {Promise<Lease | Consumed>}
   */
  async #request(semaphore, options, response) {
    const waitEnd = performance.now() + Number(options.wait)
    let giveUpAt = performance.now() + this.#unavailableAfter
    let limit = this.#concurrency
    for (;;) {
      const wait = timeUntil(waitEnd)
      const timeout = wait + Math.max(attemptTimeMin, timeUntil(giveUpAt))
      const watch = wait > 0 ? watchWait(response, this.#unavailableAfter) : undefined
      const request = {...options, ...watch?.options, limit, wait, timeout}
      try {
        return await (limit ? this.#acquire(semaphore, request, limit) : this.#client.consume(semaphore, request))
      } catch (error) {
        const existingLimit = error instanceof Problem && error.kind === "limit_mismatch" && Number(error.existing)
        if (existingLimit && limit && limit === this.#concurrency) {
          this.#warnOfMismatch(existingLimit)
          limit = existingLimit
          continue
        }
        // The time in a server's queue is no part of an outage.
        if (watch) giveUpAt = watch.silentSince() + this.#unavailableAfter
        const givesUp = this.#failOpen || this.#shared.hasOutage || timeUntil(giveUpAt) <= retryDelay
        if (givesUp || !isUnavailable(error)) throw error
      } finally {
        watch?.stop()
      }
      await sleep(retryDelay)
    }
  }

  /**
   * @param {string} semaphore
   * @param {Request} request
   * @param {number} limit
   * @returns {Promise<Lease>}
   */
  async #acquire(semaphore, request, limit) {
    const lease = await this.#client.acquire(semaphore, {...request, perUser: true})
    if (lease.slots.some(slot => slot >= limit) && !lease.overLimit) {
      this.#shared.warnOnce("raised", `has concurrency ${this.#concurrency}, but a template or a declaration ` +
        "overrides it with a higher limit; see `permitd template ls`")
    }
    return lease
  }

  /** @param {number} existingLimit */
  #warnOfMismatch(existingLimit) {
    const rate = this.#defaults.rate ? ` --rate ${shellQuote(this.#defaults.rate)}` : ""
    this.#shared.warnOnce("mismatch", `has concurrency ${this.#concurrency}, but known users keep ${existingLimit}; ` +
      `to change all, run \`permitd template put ${shellQuote(this.#name + "/*")} ${this.#concurrency}${rate}\``)
  }

  /**
   * Gives the response its headers, and ties a lease to it.
   * @param {Lease | Consumed} grant
   * @param {string} semaphore
   * @param {Response} response
   * @returns {api.Admission}
   */
  #accept(grant, semaphore, response) {
    const headers = headersOf(grant.budgets, Reflect.get(grant, Symbol.for("permitd.trial")))
    if (response && !response.headersSent) {
      for (const [name, value] of Object.entries(headers)) response.setHeader(name, value)
    }
    if ("release" in grant) {
      holdForResponse(grant, response)
      // Without this count, the start of an outage would double the concurrency.
      if (this.#failOpen) this.#shared.countRunning(semaphore, response)
      return {headers, lease: grant}
    }
    if (Object.keys(grant.budgets).length === 0) {
      this.#shared.warnOnce("unlimited", "limits nothing, because it finds no budget and has no concurrency")
    }
    return {headers}
  }

  /**
   * Turns an error of the client into Refused, or into an error that a framework answers with 500.
   * @param {any} error
   * @returns {Error}
   */
  #explain(error) {
    if (!(error instanceof Problem)) return error
    if (error.kind === "denied_by_policy") return new Refused(error.status)
    const isTemporary = error.kind === "no_permit" || error.status === 429 || error.status === 503
    // A mistake must neither look like a limit nor lift one. A framework would answer with the Problem's own status.
    if (!isTemporary) return new Error(error.message, {cause: error})
    if (error.kind === "too_many_semaphores") {
      this.#shared.warnOnce("full", `refuses new users, and needs a template for '${this.#name}/*': ${error.message}`)
    }
    const retryAfter = {"Retry-After": String(Math.max(1, seconds(error.retry_after_ms ?? 0)))}
    // A 429 would tell the user that it has called too often.
    if (error.status === 503 || error.cause === "recovering") return new Refused(503, retryAfter)
    return new Refused(429, {...headersOf(error.budgets, /** @type {any} */ (error.trial)), ...retryAfter})
  }

  /**
   * Marks an outage, and probes a name that no user has until a server answers. Even a refusal ends the outage.
   * @param {Error} cause
   */
  async #sitOutOutage(cause) {
    this.#shared.hasOutage = true
    const consequence = this.#failOpen ? "fails open" : "answers 503"
    console.warn(`permitd is unavailable, so the limiter ${this.#name} ${consequence}: ${cause.message}`)
    let error
    do {
      await sleepInBackground(probeInterval)
      error = await this.#client.consume(`${this.#name}/`, {timeout: this.#unavailableAfter}).then(() => null, e => e)
    } while (isUnavailable(error))
    this.#shared.hasOutage = false
    if (error?.kind !== "closed") console.warn(`permitd is available again for the limiter ${this.#name}`)
  }

  /**
   * @param {string} semaphore
   * @param {Response} response
   * @returns {Promise<api.Admission>}
   */
  async #admitInOutage(semaphore, response) {
    if (!this.#failOpen) throw new Refused(503, {"Retry-After": "1"})
    if (!this.#concurrency) return {headers: {}}
    const deadline = performance.now() + concurrencyWait
    while (this.#shared.running(semaphore) >= this.#concurrency) {
      if (performance.now() >= deadline) throw new Refused(429, {"Retry-After": "1"})
      await sleep(concurrencyWait / 5)
    }
    this.#shared.countRunning(semaphore, response)
    return {headers: {}}
  }
}

/**
 * Throws a TypeError for an option that would not limit as its author expects.
 * @template {api.CallOptions} Options
 * @param {Options} options
 * @param {string} taker names the function in errors.
 * @param {string[]} further are the names that it takes beside callOptions.
 * @returns {Options} a copy with wait in milliseconds. It has no undefined fields, which would hide a default.
 */
function checkedOptions(options, taker, further = []) {
  // A plain object may come from another realm, as under Jest, so its prototype cannot be compared with ours.
  const isPlain = Object(options) === options && !Object.getPrototypeOf(Object.getPrototypeOf(options) ?? options)
  if (!isPlain) throw new TypeError(`${taker} takes options such as {rate: "100/m"}`)
  if ("limit" in options) {
    const advice = `use rate: "100/m" for requests over time, or concurrency: 2 for requests at once`
    throw new TypeError(`${taker} takes no limit: ${advice}`)
  }
  if ("rate" in options && (typeof options.rate !== "string" || !options.rate)) {
    throw new TypeError(`rate must be a string such as "100/m"`)
  }
  /** @type {any} */
  const copy = {}
  for (const [name, value] of Object.entries(options)) {
    if (!callOptions.includes(name) && !further.includes(name)) {
      throw new TypeError(`${taker} takes no ${name}, only ${[...callOptions, ...further].join(", ")}`)
    }
    if (value !== undefined) copy[name] = name === "wait" ? milliseconds(name, value) : value
  }
  return copy
}

/** @type {(word: string) => string} quotes a word for POSIX shells and fish, which needs backslashes outside the quotes */
const shellQuote = word => `'${word.replace(/['\\]/g, "'\\$&'")}'`

/** @type {Record<string, number>} */
const units = {ms: 1, s: 1000, m: 60_000, h: 3600_000}

/**
 * Reads a duration as permitd.js does, but refuses a negative one.
 * @param {string} option
 * @param {unknown} duration
 * @returns {number}
 */
function milliseconds(option, duration) {
  if (typeof duration === "number" && duration >= 0 && duration < Infinity) return duration
  if (typeof duration !== "string" || !/^((\d+(\.\d*)?|\.\d+)(ms|s|m|h))+$/.test(duration)) {
    throw new TypeError(`${option} must be a duration such as "5s", or a number of milliseconds`)
  }
  return [...duration.matchAll(/([\d.]+)([a-z]+)/g)].reduce((sum, [, n, unit]) => sum + Number(n) * units[unit], 0)
}

/** @type {(thrown: unknown) => Error} Express would run the handler after next(undefined), or next("route"). */
const asError = thrown => thrown && typeof thrown === "object"
  ? /** @type {Error} */ (thrown)
  : new Error(`the function that names the user has thrown ${String(thrown)}`)

/**
 * Returns a promise that settles as the verdict does, and keeps a missing await from lifting the limit. A response that
 * begins before anybody waits for the promise is cut off. Without such a response, the mistake becomes an unhandled
 * rejection at the first request, and not only at the first refusal.
 * @template T
 * @param {Promise<T>} verdict
 * @param {Response} response may be undefined.
 * @param {() => void} onCutOff
 * @returns {Promise<T>}
 */
function expectAwait(verdict, response, onCutOff) {
  const observed = new ObservedPromise((resolve, reject) => verdict.then(resolve, reject))
  const canCutOff = Boolean(response?.writeHead) && !response.headersSent
  // Both write and end call writeHead, but Deno throws if the response is destroyed that late.
  for (const name of canCutOff ? ["writeHead", "write", "end"] : []) {
    const send = response[name]
    response[name] = (/** @type {unknown[]} */ ...args) => {
      if (!observed.isAwaited) {
        onCutOff()
        response.destroy()
      }
      return send.apply(response, args)
    }
  }
  const check = async () => {
    if (observed.isAwaited || canCutOff) return
    await sleepInBackground(awaitTimeMax)
    if (!observed.isAwaited) throw new TypeError("admit was called without await, so it limits nothing")
  }
  // This handler does not count as waiting. It keeps a refusal that is awaited late from ending the process.
  Promise.prototype.then.call(observed, check, check)
  return observed
}

/**
 * ObservedPromise notes whether anybody waits for it. Only for a subclass of Promise does await call then.
 * @extends {Promise<any>}
 */
class ObservedPromise extends Promise {
  isAwaited = false

  static get [Symbol.species]() {
    return Promise
  }

  /** @type {Promise<any>["then"]} */
  then(onValue, onError) {
    this.isAwaited = true
    return super.then(onValue, onError)
  }
}

/** SharedState belongs to all limiters with one client and name, since a handler may make one for each request. */
class SharedState {
  /** @type {WeakMap<Permitd, Map<string, SharedState>>} */
  static #byClient = new WeakMap()

  hasOutage = false
  #name
  #settings
  #warnedTopics = new Set()
  /** @type {Map<string, number>} With failOpen, it counts this process's running requests by semaphore. */
  #running = new Map()

  /**
   * @param {string} name
   * @param {string} settings
   */
  constructor(name, settings) {
    this.#name = name
    this.#settings = settings
  }

  /**
   * Throws if a limiter of that client and name has other options, because each would replace the other's rate.
   * @param {Permitd} client
   * @param {string} name
   * @param {unknown[]} options
   * @returns {SharedState}
   */
  static of(client, name, options) {
    const settings = JSON.stringify(options, withSortedFields)
    const known = SharedState.#byClient.get(client) ?? new Map()
    const state = known.get(name) ?? new SharedState(name, settings)
    if (state.#settings !== settings) {
      throw new Error(`this client has a limiter ${name} with other options; give each limit a name of its own`)
    }
    if (known.size < limitersMax) SharedState.#byClient.set(client, known.set(name, state))
    return state
  }

  /**
   * @param {string} topic
   * @param {string} text continues a sentence about the limiter.
   */
  warnOnce(topic, text) {
    if (!this.#warnedTopics.has(topic)) console.warn(`permitd: the limiter ${this.#name} ${text}`)
    this.#warnedTopics.add(topic)
  }

  /**
   * @param {string} semaphore
   * @returns {number} how many requests countRunning counts now
   */
  running(semaphore) {
    return this.#running.get(semaphore) ?? 0
  }

  /**
   * Counts a request until its handler and its response have ended.
   * @param {string} semaphore
   * @param {Response} response
   */
  countRunning(semaphore, response) {
    this.#running.set(semaphore, this.running(semaphore) + 1)
    afterHandler(response, () => {
      const others = this.running(semaphore) - 1
      if (others > 0) this.#running.set(semaphore, others)
      else this.#running.delete(semaphore)
    })
  }
}

/** @type {(key: string, value: any) => unknown} With this replacer, JSON does not depend on the order of fields. */
function withSortedFields(key, value) {
  if (Object(value) !== value || Array.isArray(value)) return value
  return [...value[Symbol.iterator] ? value : Object.entries(value)].sort()
}

// A write to a socket costs Node more than the rest of a call. So the calls of all limiters wait for the end of the
// event loop's turn, and then share one write. The sockets are corked only while those calls are made. So no other
// call of a client is delayed, and a busy handler cannot use up the timeout of a call that has not left.

/** @type {(() => void)[]} */
let batch = []

/** @type {Set<any>} It has the sockets of the clients. Only Node's own WebSocket reveals them. */
const sockets = new Set()
builtin("node:diagnostics_channel").subscribe("undici:client:sendHeaders", (/** @type {any} */ {headers, socket}) => {
  if (!String(headers).includes("permitd.v1") || !socket?.cork) return
  sockets.add(socket)
  socket.once("close", () => sockets.delete(socket))
})

/**
 * @template T
 * @param {() => Promise<T>} call must send its message before its first await, and must not throw.
 * @returns {Promise<T>}
 */
function inBatch(call) {
  if (batch.length === 0) setImmediate(sendBatch)
  return new Promise(resolve => batch.push(() => resolve(call())))
}

function sendBatch() {
  const calls = batch
  batch = []
  for (const socket of sockets) socket.cork()
  for (const call of calls) call()
  for (const socket of sockets) socket.uncork()
}

/**
 * Ends a wait if its caller leaves, or if no server has had the request in its queue for unavailableAfter.
 * @param {Response} response may be undefined.
 * @param {number} unavailableAfter
 * @returns {{options: Request, silentSince: () => number, stop: () => void}} The call takes options, and stop must
 *   follow it. silentSince returns when the call began, or when it last lost its server.
 */
function watchWait(response, unavailableAfter) {
  const controller = new AbortController()
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let silence
  let silentSince = 0
  const noteSilence = () => {
    if (silence) return
    silentSince = performance.now()
    // If a handler has blocked the event loop, the answer may have arrived. Bun reads it before a second immediate.
    silence = setTimeout(() => setImmediate(setImmediate, () => {
      if (silence) controller.abort(Object.assign(new Error("no server answers"), {kind: "unavailable"}))
    }), unavailableAfter)
  }
  const noteAnswer = () => {
    clearTimeout(silence)
    silence = undefined
  }
  noteSilence()
  const stopListening = response && onClose(response, () => controller.abort(new Refused(429, {"Retry-After": "1"})))
  return {
    options: {
      signal: controller.signal,
      onWaiting({error}) {
        if (!error || error instanceof Problem && !isUnavailable(error)) noteAnswer()
        else noteSilence()
      },
    },
    silentSince: () => silentSince,
    stop() {
      noteAnswer()
      stopListening?.()
    },
  }
}

/**
 * Releases a lease once the handler and the response have ended. If the lease is lost, it cuts the response off.
 * @param {Lease} lease
 * @param {Response} response
 */
function holdForResponse(lease, response) {
  const cutOffIfLost = () => {
    if (lease.signal.reason instanceof LostError) response.destroy()
  }
  cutOffIfLost()
  lease.signal.addEventListener("abort", cutOffIfLost)
  // Nobody is left to hear of a failed release, and the lease then ends with its TTL.
  afterHandler(response, () => lease.release().catch(() => {}))
}

/**
 * Calls f once a response is over. A handler works on after its caller has left, so in that case f also waits until
 * the handler has begun to respond, but for at most handlerTimeMax.
 * @param {Response} response
 * @param {() => void} f
 */
function afterHandler(response, f) {
  /** @type {PromiseWithResolvers<void>} */
  const responded = Promise.withResolvers()
  // A stream that is piped into a closed response neither sends the headers nor ends the response.
  response.once("pipe", responded.resolve)
  onClose(response, () => {
    if (response.headersSent || response.writableEnded) return f()
    // A closed response has no event for these calls, and with HTTP/2 they change none of its fields.
    for (const name of ["writeHead", "end"]) {
      const method = response[name]
      response[name] = (/** @type {unknown[]} */ ...args) => {
        responded.resolve()
        return method.apply(response, args)
      }
    }
    Promise.race([responded.promise, sleepInBackground(handlerTimeMax)]).then(f)
  })
}

/**
 * Calls f once, when a response is complete or its caller has left.
 * @param {Response} response
 * @param {() => void} f
 * @returns {() => void} a function that stops listening
 */
function onClose(response, f) {
  // A response that waits behind another one on its connection gets no event of its own.
  const emitters = [response, response.req.socket]
  let isListening = true
  const stop = () => {
    isListening = false
    for (const emitter of emitters) emitter.off("close", closed)
  }
  const closed = () => {
    // An emitter still calls a listener that was removed during the event.
    if (!isListening) return
    stop()
    f()
  }
  if (emitters.some(emitter => emitter.destroyed)) closed()
  else for (const emitter of emitters) emitter.on("close", closed)
  return stop
}

/** @type {(time: number) => number} */
const timeUntil = time => Math.max(0, time - performance.now())

/** @type {(ms: number) => Promise<void>} */
const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))

/** @type {(ms: number) => Promise<void>} It does not keep the program alive. */
const sleepInBackground = ms => builtin("node:timers/promises").setTimeout(ms, undefined, {ref: false})

/**
 * Returns a valid name for any user. Different users get different names, but one IPv6 /64 network is one user.
 * @param {string} limiter
 * @param {unknown} user
 * @returns {string}
 */
function semaphoreOf(limiter, user) {
  const isID = typeof user === "string" ? user !== "" : typeof user === "bigint" || Number.isFinite(user)
  if (!isID) {
    const given = Object(user) === user ? "an object" : String(user) || '""'
    throw new TypeError(`a limiter takes a user's id, not ${given}; for anonymous callers, pass their address`)
  }
  const text = networkOf(String(user)) ?? String(user).replaceAll("%", "%25").replaceAll("/", "%2F")
  const name = `${limiter}/${text}`
  if (Buffer.byteLength(name) <= semaphoreBytesMax && text.search(unprintable) < 0) return name

  const bytes = Buffer.from(text)
  const hash = builtin("node:crypto").createHash("sha256").update(bytes).digest("hex").slice(0, hashLength)
  const room = limiterBytesMax - Buffer.byteLength(limiter)
  // As a stream, the decoder drops half a character at the end.
  const start = new TextDecoder("utf-8", {ignoreBOM: true}).decode(bytes.subarray(0, room), {stream: true})
  return `${limiter}/${start.replace(unprintable, "")}~${hash}`
}

/**
 * @param {string} text
 * @returns {string | undefined} the /64 network of an IPv6 address, or the IPv4 address that it maps. For any other
 *   text it is undefined.
 */
function networkOf(text) {
  const address = /^([\da-f.]*:[\da-f.:]+)(%[^%/]+)?$/i.exec(text)?.[1]
  if (!address || !URL.canParse(`http://[${address}]`)) return undefined
  const [head, tail = []] = canonicalIPv6(address).split("::").map(part => part.split(":").filter(Boolean))
  const groups = [...head, ...Array(8 - head.length - tail.length).fill("0"), ...tail]
  if (groups.slice(0, 6).join(":") === "0:0:0:0:0:ffff") {
    return groups.slice(6).map(group => parseInt(group, 16)).flatMap(pair => [pair >> 8, pair & 0xff]).join(".")
  }
  return `${canonicalIPv6(`${groups.slice(0, 4).join(":")}::`)}/64`
}

/** @type {(address: string) => string} */
const canonicalIPv6 = address => new URL(`http://[${address}]`).host.slice(1, -1)

/**
 * Returns the RateLimit headers, as the Go package server/internal/ratelimit writes them.
 * @param {Record<string, Balance> | undefined} all
 * @param {{enforced?: Record<string, Balance>}} [trial] says that the semaphore only observes. Callers must not slow
 *   down for a budget that is not enforced.
 * @returns {Record<string, string>}
 */
function headersOf(all, trial) {
  const budgets = (trial ? trial.enforced : all) ?? {}
  const policies = []
  const limits = []
  for (const name of Object.keys(budgets).sort()) {
    const {quota, window_ms: windowMs, remaining, refill_ms: refillMs = 0} = budgets[name]
    const id = `"${encodeURIComponent(name)}"`
    // The header's window has whole seconds, so the quota is scaled to it: 5 in 500 ms becomes 10 in 1 s.
    const window = seconds(windowMs)
    policies.push(`${id};q=${headerInteger(quota * (1000 * window / windowMs))};w=${window}`)
    const left = headerInteger(remaining)
    const refill = seconds(refillMs)
    limits.push(`${id};a=${left};r=${left}${refill > 0 ? `;w=${refill};t=${refill}` : ""}`)
  }
  return limits.length === 0 ? {} : {"RateLimit-Policy": policies.join(", "), "RateLimit": limits.join(", ")}
}

/** @type {(n: number) => number} */
const headerInteger = n => Math.min(Math.max(0, Math.floor(n)), headerIntegerMax)

/** @type {(ms: number) => number} */
const seconds = ms => Math.ceil(ms / 1000)
