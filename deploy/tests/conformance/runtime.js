// What only a client in Node can get wrong. runtime_test.go runs each case as a program of its own, which must exit by itself.
import assert from "node:assert/strict"
import {execFileSync} from "node:child_process"
import {once} from "node:events"
import {readFileSync} from "node:fs"
import {connect, createServer} from "node:net"
import os from "node:os"
import {mock} from "node:test"
import {setImmediate, setTimeout as sleep} from "node:timers/promises"
import {inspect} from "node:util"
import {runInNewContext} from "node:vm"
import {Limiter} from "../../../web/static/limiter.js"
import {ErrorKind, isUnavailable, Lease, LostError, Permitd, Problem} from "../../../web/static/permitd.js"

const {URL: url, TOKEN: token, DEAD_URL, PERMITD, SERVER_PID} = process.env
const permits = new Permitd(url, {token})
const patience = 60_000
const warnings = []
console.warn = text => warnings.push(text)

async function until(what, condition) {
  for (const deadline = Date.now() + patience; !condition(); await sleep(10)) {
    assert.ok(Date.now() < deadline, `timed out waiting until ${what}`)
  }
}

async function freezeServer() {
  process.kill(Number(SERVER_PID), "SIGSTOP")
  const status = () => readFileSync(`/proc/${SERVER_PID}/stat`, "utf8")
  for (const deadline = Date.now() + patience; !status().includes(") T "); await sleep(10)) { // until then it still answers
    assert.ok(Date.now() < deadline, `the server does not stop: ${status()}`)
  }
}

// inReadCallback returns while the runtime handles a socket's data, which is where a web server's handler runs.
async function inReadCallback() {
  const server = createServer().listen(0, "127.0.0.1")
  await once(server, "listening")
  const caller = connect(server.address().port, "127.0.0.1")
  const [socket] = await once(server, "connection")
  caller.write("request")
  await once(socket, "data")
  caller.destroy()
  socket.destroy()
  server.close()
}

// inStore wraps an object, and all objects that are read from it, as a reactive store does.
function inStore(value) {
  if (typeof value !== "object" || value === null) return value
  return new Proxy(value, {get: (target, key, receiver) => inStore(Reflect.get(target, key, receiver))})
}

const cases = {
  async testALossWhileTheLoopWasBlockedIsThrown() {
    const lease = await permits.acquire("gpu", {limit: 1, ttl: "2s"})
    execFileSync(PERMITD, ["run", "gpu", "-q", "--wait=2m", "--url", url, "--token", token, "--", "true"])
    await assert.rejects(lease.release(), LostError)
  },

  async testRenewalsThatWaitedForABlockedLoopCount() {
    for (const thenAwaits of [true, false]) {
      const lease = await permits.acquire("gpu", {limit: 1, ttl: "4s"})
      execFileSync("sleep", ["4"])
      if (thenAwaits) await sleep(500)
      lease.signal.throwIfAborted()
      await lease.release()
    }
  },

  async testBadInputFailsItsOwnCallOnly() {
    const cycle = {}
    cycle.tenant = cycle
    const first = permits.acquire("gpu", {limit: 2})
    for (const request of [{attributes: {tenant: 1n}}, {attributes: cycle}, {wait: NaN}, {timeout: 0}, {ttl: "1.2.3s"}, {cost: {tokens: NaN}}]) {
      await assert.rejects(permits.acquire("gpu", request), /TypeError|RangeError/)
    }
    const lease = await first
    await assert.rejects(permits.acquire("gpu", {attributes: {tenant: 7}}), Problem)
    assert.throws(() => permits.watch("x".repeat(70_000), () => {}), RangeError)
    for (const tokens of [-1, 1.5, undefined, 2 ** 60]) assert.throws(() => lease.settle({tokens}), RangeError)
    assert.throws(() => lease.backoff("soon"), TypeError)
    lease.backoff(1e30) // which only the server refuses
    await lease.release()
    await (await permits.acquire("gpu", {permits: 2, wait: 0})).release()
  },

  async testTheProgramExitsAlthoughTheServerIsSilent() {
    await (await permits.acquire("gpu", {limit: 1})).release()
    await freezeServer()
    await assert.rejects(new Permitd(url, {token}).acquire("gpu", {wait: 0}), /no answer/)
  },

  async testACancelThatCannotBeDeliveredLetsTheProgramExit() {
    await (await permits.acquire("gpu", {limit: 1})).release()
    await freezeServer()
    await assert.rejects(permits.acquire("gpu", {timeout: 100, ttl: "1h"}), isUnavailable)
    process.kill(Number(SERVER_PID), "SIGKILL")
  },

  async testAGlobalDocumentDoesNotKeepTheProgramFromExiting() {
    globalThis.document = {hidden: true} // as jsdom has it
    await cases.testACancelThatCannotBeDeliveredLetsTheProgramExit()
  },

  async testLeasesAndClientsWorkBehindAProxy() {
    const client = inStore(new class extends Permitd {}(url, {token}))
    const plain = await client.acquire("gpu", {limit: 1})
    const lease = inStore(inStore(plain))
    const fields = "id permits semaphore slots slotNames cost budgets warnings fence holder overLimit signal".split(" ")
    assert.deepEqual(Object.keys(JSON.parse(JSON.stringify(lease))), fields)
    assert.deepEqual(Reflect.ownKeys({...lease, ...client}), fields)
    assert.ok(Object.getOwnPropertyDescriptor(plain, "signal").get, "a store that wraps fields would wrap the signal")
    assert.ok(lease.validity() > 0)
    lease.settle({})
    lease.backoff(0)
    const release = mock.method(Lease.prototype, "release")
    await lease[Symbol.asyncDispose]()
    assert.deepEqual([release.mock.callCount(), lease.validity(), plain.signal.aborted], [1, 0, true])
    await client.holding("gpu", {wait: 0}, () => assert.rejects(client.consume("gpu"), {kind: "no_permit"}))
    await new Promise((resolve, reject) => client.watch("semaphores", resolve, reject))
    await client.close()
  },

  async testALeaseFollowsASignalThatReplacesItsOwn() {
    const lease = await permits.acquire("gpu", {limit: 1})
    const deadline = new AbortController()
    lease.signal = AbortSignal.any([lease.signal, deadline.signal])
    assert.ok(lease.validity() > 0)
    deadline.abort()
    assert.deepEqual([lease.signal.aborted, lease.validity()], [true, 0])
    await Object.freeze(lease).release()
  },

  async testATokenFunctionThatHangsDoesNotHangTheClient() {
    const answers = [new Promise(() => {}), token]
    await (await new Permitd(url, {token: () => answers.shift() ?? token}).acquire("gpu", {limit: 1})).release()
    assert.match(warnings[0], /token function/)
  },

  async testAWatchOutlivesASignedTokenIfThereIsATokenFunction() {
    const sign = async () => {
      const headers = {authorization: `Bearer ${token}`, accept: "text/plain"}
      return (await fetch(`${url}/v1/tokens`, {method: "POST", headers, body: new URLSearchParams({scopes: "read", ttl: "2s"})})).text()
    }
    let connections = 0
    const page = new Permitd(url, {token: sign, onConnection: ({connected}) => connections += connected})
    const late = setTimeout(() => assert.fail(`timed out after ${connections} connections; warnings: ${warnings}`), patience)
    await new Promise((resolve, reject) => page.watch("semaphores", () => connections > 1 && resolve(), reject))
    clearTimeout(late)
    await page.close()
  },

  async testHoldingReturnsTheResultAndReleases() {
    assert.deepEqual(await permits.holding("gpu", {limit: 1}, lease => lease.slots), [0])
    assert.equal(await permits.holding("gpu", async () => "no options"), "no options")
    await permits.holding("gpu", {wait: 0}, lease => lease.release())
    await assert.rejects(permits.holding("gpu", {}), /a function that does the work/)
    await assert.rejects(permits.holding("gpu", {wait: 0}, () => JSON.parse("{")), SyntaxError)
    await permits.holding("gpu", {wait: 0}, () => assert.rejects(permits.holding("gpu", {wait: 0}, assert.fail), {kind: "no_permit"}))
  },

  async testAnAbortEndsTheWaitOfHoldingButLeavesThePermitToTheWork() {
    const page = new AbortController()
    const {signal} = page
    const result = await permits.holding("gpu", {limit: 1, signal}, async lease => {
      const waiter = permits.holding("gpu", {signal, onWaiting: () => page.abort("unmounted")}, assert.fail)
      await assert.rejects(waiter, reason => reason === "unmounted")
      assert.equal(lease.signal.reason, "unmounted")
      await assert.rejects(permits.acquire("gpu", {wait: 200}), {kind: "no_permit"})
      return "stopped"
    })
    assert.equal(result, "stopped")
    await assert.rejects(permits.holding("gpu", {signal}, assert.fail), reason => reason === "unmounted")
    await permits.holding("gpu", {wait: 0}, () => {})
  },

  async testHoldingReportsALossUnlessTheWorkFailed() {
    const lose = async lease => {
      await fetch(`${url}/v1/semaphores/gpu/leases/${lease.id}`, {method: "DELETE", headers: {authorization: `Bearer ${token}`}})
      if (!lease.signal.aborted) await once(lease.signal, "abort")
    }
    await assert.rejects(permits.holding("gpu", {limit: 1}, lose), {name: "LostError", reason: "broken"})
    await assert.rejects(permits.holding("gpu", lease => lose(lease).then(() => JSON.parse("{"))), SyntaxError)
  },

  async testWorkThatFailsOrIsAbortedFreesItsKey() {
    const job = {limit: 1, key: "job", wait: 0}
    await assert.rejects(permits.holding("gpu", job, () => JSON.parse("{")), SyntaxError)
    const caller = new AbortController()
    await permits.holding("gpu", {...job, signal: caller.signal}, () => caller.abort())
    const timer = new AbortController()
    const timeOut = () => timer.abort(new DOMException("as from AbortSignal.timeout", "TimeoutError"))
    await permits.holding("gpu", {...job, signal: timer.signal}, timeOut)
    await permits.holding("gpu", job, lease => lease.markUnfinished())
    await permits.holding("gpu", job, () => {})

    await assert.rejects(permits.acquire("gpu", job), {kind: "lease_released"})
  },

  async testMarkedWorkKeepsItsKeyAfterAnAbort() {
    const timer = new AbortController()
    const caller = new AbortController()
    await permits.holding("gpu", {limit: 1, key: "long", signal: timer.signal}, lease => {
      timer.abort(new DOMException("as from AbortSignal.timeout", "TimeoutError"))
      lease.markFinished()
    })
    await assert.rejects(permits.holding("gpu", {limit: 1, key: "marked", signal: caller.signal}, lease => {
      caller.abort()
      lease.markFinished()
      JSON.parse("{")
    }), SyntaxError)

    for (const key of ["long", "marked"]) await assert.rejects(permits.acquire("gpu", {limit: 1, key}), {kind: "lease_released"})
  },

  async testAReleaseAtTheLossLeavesTheLeaseToItsNewHolder() {
    const first = await permits.acquire("gpu", {limit: 1, key: "job"})
    first.signal.onabort = () => first.release() // Node would end the process if this were rejected.
    const aborted = once(first.signal, "abort")
    const second = await new Permitd(url, {token}).acquire("gpu", {limit: 1, key: "job", takeOver: true})
    await aborted
    await assert.rejects(first.release(), {reason: "moved"})
    await assert.rejects(permits.acquire("gpu", {wait: 0}), {kind: "no_permit"})
    second.markFinished()
    await second.release()
  },

  async testACallbackThatThrowsHarmsNoLease() {
    const logged = new Set()
    console.error = (_, error) => logged.add(error.message)
    const client = new Permitd(url, {token, onConnection: () => assert.fail("onConnection")})
    const lease = await client.acquire("gpu", {limit: 1})
    const onWaiting = async () => assert.fail("onWaiting")
    await assert.rejects(client.acquire("gpu", {wait: 500, onWaiting}), {kind: "no_permit"})
    await lease.release()
    assert.deepEqual([...logged], ["onConnection", "onWaiting"])
  },

  async testAWatchReportsABadTokenOnceAndRetries() {
    const tokens = ["expired", "expired", "expired"]
    const client = new Permitd(url, {token: () => tokens.shift() ?? token})
    const errors = []
    await new Promise(resolve => client.watch("semaphores", resolve, error => errors.push(error.kind)))
    assert.deepEqual(errors, ["unauthenticated"])
    await client.close()
  },

  async testAnIdleConnectionLetsTheProgramExit() {
    const close = mock.method(WebSocket.prototype, "close")
    await (await permits.acquire("gpu", {limit: 1})).release()
    process.on("exit", () => assert.equal(close.mock.callCount(), 0, "the program waited for its connection to close"))
  },

  // The client's socket does not keep Node alive, so its timer must.
  async testACallOverAnIdleConnectionKeepsTheProgramAlive() {
    const intervals = mock.method(globalThis, "setInterval")
    const {Permitd} = await import("../../../web/static/permitd.js?spied") // The module keeps the timers that it finds.
    const permits = new Permitd(url, {token})
    const keepsAlive = () => intervals.mock.calls.some(call => call.result.hasRef())
    await (await permits.acquire("gpu", {limit: 1})).release()
    await until("the client is idle", () => !keepsAlive())
    const acquired = permits.acquire("gpu")
    assert.ok(keepsAlive(), "the program could exit during the acquire")
    await (await acquired).release()
  },

  async testATokenFunctionIsAskedAgainAfterAnIdleSecond() {
    let current = token
    const client = new Permitd(url, {token: () => current})
    await (await client.acquire("gpu", {limit: 1})).release()
    current = "signed-out"
    // Timers fire in order, so the client looks at the clock during the second sleep even on a slow machine.
    await sleep(1000)
    await sleep(400)
    await setImmediate()
    await assert.rejects(client.holding("gpu", () => {}), {kind: "unauthenticated"})
  },

  async testASuspendEndsTheValidity() {
    const lease = await permits.acquire("gpu", {limit: 1})
    const {uptime} = os
    const {now} = Date
    mock.method(os, "uptime", () => uptime() + 3600)
    mock.method(Date, "now", () => now() + 3600_000)
    assert.equal(lease.validity(), 0)
    await permits.close()
  },

  // Node offers HTTP/2 from release 26 on. The first message of TLS has the list of protocols, behind its length.
  async testADialOffersOnlyHTTP1() {
    const hellos = []
    const server = createServer(socket => socket.once("data", hello => {
      hellos.push(hello)
      socket.destroy()
    }))
    await once(server.listen(0, "127.0.0.1").unref(), "listening")
    for (const ca of [undefined, readFileSync(process.env.NODE_EXTRA_CA_CERTS, "utf8")]) {
      const client = new Permitd(`https://127.0.0.1:${server.address().port}`, {ca})
      await assert.rejects(client.acquire("gpu", {wait: 0}), isUnavailable)
    }
    const onlyHTTP1 = hellos.map(hello => hello.includes("\x00\x09\x08http/1.1"))
    assert.deepEqual(new Set(onlyHTTP1), new Set([true]))
  },

  async testAnotherWebSocketGetsItsProtocolsAsAList() {
    globalThis.WebSocket = class extends WebSocket {
      constructor(address, protocols) {
        super(address, [...protocols])
      }
    }
    await (await permits.acquire("gpu", {limit: 1, wait: patience})).release()
  },

  async testAnUnconfirmedReleaseAndAClosedClientHaveAKind() {
    const lease = await permits.acquire("gpu", {limit: 1, ttl: "1h"})
    await freezeServer()
    await Promise.all([
      assert.rejects(lease.release(), {kind: "unconfirmed"}),
      assert.rejects(permits.acquire("gpu"), {kind: "closed"}),
      permits.close(),
    ])
    await assert.rejects(permits.acquire("gpu"), error => error.kind === ErrorKind.CLOSED && !isUnavailable(error))
    process.kill(Number(SERVER_PID), "SIGKILL")
  },

  // The key would get lease_released unless the grant was undone.
  async testAnAbortOrACloseAtTheGrantUndoesIt() {
    for (const key of ["abort", "close"]) {
      const client = new Permitd(url, {token})
      const wait = new AbortController()
      const {parse} = JSON
      const spy = mock.method(JSON, "parse", text => {
        if (text.includes('"granted"')) queueMicrotask(() => key === "abort" ? wait.abort() : client.close())
        return parse(text)
      })
      await assert.rejects(client.acquire("gpu", {limit: 1, key, signal: wait.signal}), new RegExp(key))
      spy.mock.restore()
      await permits.holding("gpu", {wait: patience}, () => {})
      await permits.holding("gpu", {limit: 1, key}, () => {})
    }
  },

  async testCorrectCodeLogsNoWarning() {
    const done = () => {}
    // These are the arguments of listeners: for a DOM event, a signal, a child's exit, an error and a framework's hook.
    for (const args of [[new Event("abort")], ["SIGTERM", 15], [0, null], [new Error("failed")], [{}, done]]) {
      const client = new Permitd(url, {token, nameInOurConfig: undefined})
      const lease = await client.acquire("gpu", {limit: 1, cost: undefined})
      await lease.release.bind(lease)(...args)
      await client.close.bind(client)(...args)
    }
    await permits.holding("gpu", lease => [0].forEach(lease.backoff, lease))
    await permits.holding("gpu", {permits: "all_free", wait: 5}, done)
    assert.deepEqual(warnings, [])
  },

  async testArgumentsThatWouldHaveNoEffectAreRefused() {
    const work = () => {}
    const lease = await permits.acquire("gpu", {limit: 100})
    await permits.consume("gpu", null)
    for (const [message, mistake] of [
      [/options of consume must be an object, such as {cost: {requests: 50}}$/, () => permits.consume("gpu", 50)],
      [/options of consume must be an object/, () => permits.consume("gpu", new Map([["wait", 5]]))],
      [/consume takes no function/, () => permits.consume("gpu", {}, work)],
      [/options of acquire must be an object, such as {permits: 2}$/, () => permits.acquire("gpu", 2)],
      [/options of acquire must be an object with permits/, () => permits.acquire("gpu", work)],
      [/options of acquire must be an object/, () => permits.acquire("gpu", new AbortController().signal)],
      [/options of acquire must be an object/, () => permits.holding("gpu", 2, work)],
      [/acquire takes no function/, () => permits.acquire("gpu", {}, work)],
      [/acquire takes no on_waiting, only.*onWaiting/, () => permits.acquire("gpu", {on_waiting: work})],
      [/acquire takes no supersede_holders/, () => permits.acquire("gpu", {supersede_holders: true})],
      [/release takes no options/, () => lease.release({used: {tokens: 5}})],
    ]) {
      await assert.rejects(mistake(), {name: "TypeError", message})
    }
    assert.throws(() => new Permitd(url, {timeout: 5}), /new Permitd takes no timeout/)
    assert.throws(() => new Permitd(url, token), error => error instanceof TypeError && !error.message.includes(token))
    await lease.release()
  },

  async testEveryDeclaredOptionIsKnown() {
    const types = readFileSync("../../../web/static/permitd.d.ts", "utf8")
    const declared = types.match(/^export interface \w*Request [^]*?^}/gm).join().match(/(?<=^ {2})\w+(?=\?:)/gm)
    const {message} = await permits.acquire("gpu", {misspelt: true}).catch(error => error)
    const known = message.split("only ")[1].split(", ")
    assert.ok(declared.includes("onWaiting"), `permitd.d.ts seems to declare only ${declared}`)
    assert.deepEqual(declared.filter(name => !known.includes(name)), [])
  },

  async testACallbackOfReleaseOrCloseIsLoggedOnce() {
    const callback = () => {}
    for (let i = 0; i < 2; i++) await permits.holding("gpu", {limit: 1}, lease => lease.release(callback))
    await permits.close(callback)
    assert.deepEqual(warnings.map(text => text.match(/(\w+) ignores the function/)?.[1]), ["release", "close"])
  },

  async testAPrintedLeaseShowsNoSecret() {
    const parse = mock.method(JSON, "parse")
    const lease = await permits.acquire("gpu", {limit: 1})
    const {lease: secret} = parse.mock.calls.map(call => call.result).find(message => message?.type === "granted")
    for (const text of [inspect(lease, {depth: Infinity, showHidden: true}), JSON.stringify(lease)]) {
      assert.ok(text.includes(lease.id) && !text.includes(secret), `got ${text}, want the id and no secret`)
    }
    await lease.release()
  },

  async testHoldingRefusesAGenerator() {
    for (const work of [function* () {}, async function* () {}]) {
      await assert.rejects(permits.holding("gpu", {limit: 1, wait: 0}, work), /generator would run after the release/)
    }
    assert.deepEqual([...await permits.holding("gpu", {wait: 0}, () => [7].values())], [7])
  },

  async testAMapIsReadAndOtherObjectsThatHideTheirEntriesAreRefused() {
    const rate = "100/300d"
    class Estimate {
      requests = 7
    }
    class HiddenEstimate {
      get requests() {
        return 7
      }
    }
    const entries = [["requests", 7]]
    const bare = Object.assign(Object.create(null), {requests: 7})
    for (const cost of [new Map(entries), runInNewContext("new Map(entries)", {entries}), new Estimate(), bare, {toJSON: () => bare}]) {
      assert.deepEqual((await permits.consume("sms", {rate, cost})).cost, {requests: 7})
    }
    await permits.holding("db", {limit: 2}, () => {})
    const lease = await permits.acquire("sms", {also: new Map([["db", 2]]), cost: {}, attributes: new class {}()})
    assert.deepEqual(lease.permits.map(p => `${p.semaphore}=${p.weight}`), ["db=2", "sms=1"])
    await assert.rejects(permits.acquire("db", {attributes: new Map([["tenant", 7]]), wait: 0}), /attributes.tenant/)
    for (const hidden of [new Set(), new WeakMap(), new Headers(), Promise.resolve(bare), new HiddenEstimate(), Object.create(bare), () => bare]) {
      for (const option of ["cost", "also", "attributes"]) await assert.rejects(permits.consume("sms", {[option]: hidden}), TypeError)
      assert.throws(() => lease.settle(hidden), TypeError)
    }
    await assert.rejects(permits.consume("sms", {also: 2}), TypeError)
    lease.settle(new Map([["requests", 15]]))
    await lease.release()
    assert.equal((await permits.consume("sms", {cost: {requests: 0}})).budgets.requests.remaining, 50)
  },

  async testANegativeDurationIsRefusedButANegativeWaitTries() {
    for (const option of [{ttl: -5000}, {ttl: -0.5}, {ttl: "-5s"}, {stay: -5000, key: "k"}, {timeout: -1}]) {
      await assert.rejects(permits.acquire("gpu", {limit: 1, ...option}), error => !isUnavailable(error))
    }
    await permits.holding("gpu", {limit: 1, wait: -5000}, () => assert.rejects(permits.acquire("gpu", {wait: -5000}), {kind: "no_permit"}))
  },

  async testTheOptionThatARefusalAdvisesTakesEffect() {
    const options = {limit: 1, supersede: "deploy", wait: patience}
    const refusal = await permits.acquire("gpu", {...options, supersedeHolder: true}).catch(error => error)
    const [advised] = refusal.message.split("only")[1].match(/supersede\w+/)
    const held = await permits.acquire("gpu", options)
    held.signal.addEventListener("abort", () => held.release().catch(() => {}))
    await permits.holding("gpu", {...options, [advised]: true}, () => {})
    assert.equal(held.signal.reason.reason, "revoked")
  },

  async testMockedTimeStopsNoTimeoutAndEndsNoLease() {
    const lease = await permits.acquire("gpu", {limit: 1})
    const {now} = performance
    mock.timers.enable()
    mock.method(performance, "now", () => now.call(performance) + 3600_000)
    await assert.rejects(permits.acquire("gpu", {wait: 1000, timeout: 1000}), {kind: "no_permit"})
    await assert.rejects(new Permitd(DEAD_URL).acquire("gpu", {wait: 300}), isUnavailable)
    await lease.release()
  },

  async testABooleanOrAnEndlessNumberIsNoDuration() {
    for (const wait of [true, "1".repeat(1_000_000)]) await assert.rejects(permits.acquire("gpu", {wait}), /is not a duration/)
  },

  // runtime_test.go runs this case in Bun too, which can run an immediate before it reads.
  async testAnAnswerThatArrivesWhileTheLoopIsBlockedIsNoOutage() {
    await permits.acquire("gpu", {limit: 1}) // The lease keeps the connection open.
    await permits.consume("search/anna", {rate: "1/h"})
    const limiter = new Limiter(permits, "search", {rate: "1/h", wait: 1, unavailableAfter: 3000, failOpen: true})
    await freezeServer()
    const answers = Promise.allSettled([permits.consume("search/anna", {timeout: 3000}), limiter.admit("anna")])
    await setImmediate() // The limiter sends its call in an immediate.
    await inReadCallback()

    process.kill(Number(SERVER_PID), "SIGCONT")
    execFileSync("sleep", ["3.1"])
    execFileSync(PERMITD, ["ls", "--url", url, "--token", token], {stdio: "ignore"}) // By now the server has answered.

    const [consumed, admitted] = await answers
    assert.deepEqual([consumed.reason?.kind, admitted.reason?.status], ["no_permit", 429])
    await permits.close()
  },

  async testAnOutageIsLoggedOnce() {
    await assert.rejects(new Permitd(DEAD_URL).acquire("gpu", {wait: 500}), /no answer/)
    assert.equal(warnings.length, 1)
    assert.match(warnings[0], /ECONNREFUSED/)
  },
}

await cases[process.argv[2]]()
