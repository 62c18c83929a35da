// Does what the tests say with the JavaScript client, in Node or in a page, and tells what comes of it. deploy/clients/README.md has the protocol.
import {isUnavailable, LostError, Permitd} from "../../../web/static/permitd.js"

const clients = {} // by name: the client, or why there is none
const asked = {} // by name: what ends the wait, what ends the work, and the lease

function throwLoss(error) { // a release that is slow goes on
  if (error instanceof LostError) throw error
}

function drain(byName) { // empties it, and returns what it had
  const values = Object.values(byName)
  for (const name in byName) delete byName[name]
  return values
}

/**
 * Makes one call that has an odd value in one field, and gives back what it is granted.
 * @param {Permitd} client
 * @param {{url: string, semaphore: string, probe: {call: string, field: string, value?: any, number?: string}}} order
 */
async function runProbe(client, {url, semaphore, probe: {call, field, value, number}}) {
  const isDuration = ["wait", "ttl", "timeout", "backoff"].includes(field)
  const odd = number ? Number(number) * (isDuration ? 1000 : 1) : value
  const name = field === "semaphore" ? odd : semaphore
  const options = {
    semaphore: {}, path: {},
    attribute_name: {attributes: {[odd]: "x"}}, attribute: {attributes: {tenant: odd}},
    also_name: {also: {[odd]: 1}}, also: {also: {other: odd}},
    cost_name: {cost: {[odd]: 1}}, cost: {cost: {tokens: odd}},
    used_name: {[odd]: 1}, used: {tokens: odd},
    header_name: {headers: {[odd]: "x"}}, header: {headers: {"Access-Id": odd}},
  }[field] ?? {[field]: odd}
  switch (call) {
    case "acquire":
      return client.holding(name, options, () => {})
    case "consume":
      return client.consume(name, options)
    case "release":
      return client.holding(name, lease => field === "backoff" ? lease.backoff(odd) : lease.settle(options))
    case "watch": {
      const {promise, resolve, reject} = Promise.withResolvers()
      return promise.finally(client.watch(field === "topic" ? odd : `semaphore:${odd}`, resolve, reject))
    }
    case "connect": {
      const other = new Permitd(field === "path" ? `${url}/${odd}` : url, options)
      return other.consume(name).finally(() => other.close())
    }
  }
}

/**
 * Calls holding, which gets its lease only when the signal has aborted.
 * @param {Permitd} client
 * @param {string} semaphore
 * @param {{signal: AbortSignal}} options
 */
function withhold(client, semaphore, options) {
  const aborted = new Promise(resolve => options.signal.addEventListener("abort", resolve))
  const slow = Object.create(client)
  slow.acquire = (...args) => client.acquire(...args).finally(() => aborted)
  return slow.holding(semaphore, options, () => {})
}

function actor({tell, append, read, describe}) {
  const fail = (as, error) => tell({as, is: "failed", kind: error.kind ?? error.name, unavailable: isUnavailable(error), detail: describe(error), budgets: error.budgets,
    held_by: error.held_by, fields: {...error}})
  const releasePlainly = ({as}) => {
    asked[as].lease.release().catch(() => {}) // holding reports the outcome.
    asked[as].end()
  }
  const hold = async (lease, {as, work, linger}) => {
    const write = () => work && (linger || lease.validity() > 0) && append(work, `${lease.slots[0]} ${lease.fence}\n`)
    write()
    const working = work && setInterval(write, 20)
    tell({as, is: "granted", id: lease.id, semaphore: lease.semaphore, slots: lease.slots, fence: lease.fence, slot_names: lease.slotNames, cost: lease.cost, budgets: lease.budgets,
      over_limit: lease.overLimit})
    await new Promise(end => {
      Object.assign(asked[as], {lease, end})
      lease.signal.onabort = linger ? () => tell({as, is: "stopping"}) : end
      if (lease.signal.aborted) lease.signal.onabort()
    })
    lease.signal.onabort = null
    clearInterval(working)
    await lease.release().then(() => tell({as, is: "released"}), error => {
      tell(error instanceof LostError ? {as, is: "lost", reason: error.reason, detail: error.detail} : {as, is: "unconfirmed"})
    })
  }
  const acquire = async order => {
    const {client, as, semaphore, request: {supersede_holders: supersedeHolders, release_on_disconnect: releaseOnDisconnect, ...rest} = {}} = order
    const {take_over: takeOver, ...request} = rest
    const wait = asked[as] = new AbortController()
    const onWaiting = ({error, aheadTotal, ...how}) =>
      tell(error ? {as, is: "unreachable", detail: describe(error)} : {as, is: "waiting", ahead_total: aheadTotal, ...how})
    try {
      if (clients[client] instanceof Error) throw clients[client]
      const options = {...request, supersedeHolders, releaseOnDisconnect, takeOver, signal: wait.signal, onWaiting}
      if (order.withhold) await withhold(clients[client], semaphore, options)
      else if (order.any_of) await hold(await clients[client].acquireAny(order.any_of, options), order)
      else await hold(await clients[client].acquire(semaphore, options), order)
    } catch (error) {
      fail(as, error)
    }
  }
  return {
    connect: ({client, url, token, ca, headers}) => {
      try {
        clients[client] = new Permitd(url, {token, headers, ca: ca && read?.(ca, "utf8")})
      } catch (error) {
        clients[client] = error
      }
    },
    acquire,
    consume: ({client, as, semaphore, request}) => clients[client].consume(semaphore, request)
      .then(done => tell({as, is: "consumed", ...done, over_limit: done.overLimit}))
      // A scenario counts the warnings in the log, which also gets the error with all its fields.
      .catch(error => fail(as, Object.assign(error, {warnings: undefined}))),
    probe: ({client, as, ...order}) => runProbe(clients[client], order)
      .then(() => tell({as, is: "succeeded"}), error => fail(as, error)),
    nest: ({client, as, count}) => Promise.all(Array.from({length: count}, async () => {
      const outer = await clients[client].acquire("jobs", {limit: 10})
      await (await clients[client].acquire("db", {limit: 10})).release().catch(throwLoss)
      await outer.release().catch(throwLoss)
    })).then(() => tell({as, is: "released"}), error => fail(as, error)),
    cancel: ({as}) => asked[as].abort(),
    settle: ({as, used, backoff}) => {
      if (used) asked[as].lease.settle(used)
      if (backoff) asked[as].lease.backoff(backoff)
    },
    try_settle: ({as, used, backoff}) => {
      try {
        if (used) asked[as].lease.settle(used)
        else asked[as].lease.backoff(backoff)
        tell({as, is: "succeeded"})
      } catch (error) {
        fail(as, error)
      }
    },
    fail: ({as}) => {
      asked[as].lease.markUnfinished()
      asked[as].end()
    },
    finish: ({as}) => {
      asked[as].lease.markFinished()
      releasePlainly({as})
    },
    release_plainly: releasePlainly,
    release: ({as}) => asked[as].end(),
    close: ({client, as}) => clients[client].close().then(() => tell({as, is: "closed"})),
    reset: async ({as}) => {
      for (const job of drain(asked)) job.end?.()
      await Promise.all(drain(clients).map(client => client.close?.()))
      tell({as, is: "closed"})
    },
  }
}

if (globalThis.process) {
  const {createInterface} = await import("node:readline")
  const {appendFileSync: append, readFileSync: read} = await import("node:fs")
  const {inspect: describe} = await import("node:util")
  const node = actor({tell: event => console.log(JSON.stringify(event)), append, read, describe})
  for await (const line of createInterface({input: process.stdin})) {
    const command = JSON.parse(line)
    node[command.do](command)
  }
  process.exit()
} else {
  const append = (file, line) => { // synchronous, so that the line is written before the lease is released
    const request = new XMLHttpRequest()
    request.open("POST", "/work?" + new URLSearchParams({file}), false)
    request.send(line)
  }
  const describe = error => `${error} ${error.cause ?? ""}`
  globalThis.page = {...actor({tell: event => tell(JSON.stringify(event)), append, describe}), validity: as => asked[as].lease.validity()}
  globalThis.page.signal = as => asked[as].lease.signal
}
