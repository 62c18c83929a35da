// Which limiters an admission pays, and which ones a settle corrects. javascript_test.go runs this file.
import assert from "node:assert/strict"
import test from "node:test"
import {setTimeout as sleep} from "node:timers/promises"
import {Limiter} from "../../../../web/static/limiter.js"
import {Permitd} from "../../../../web/static/permitd.js"
import {
  awaitInUse, callAPI, express, newClient, oneAtATime, recordWarnings, remainingOf, serve, thousand,
} from "./support.mjs"

const newRequest = options => new Request("http://site/", options)
const empty = () => new Response()
const limited = {...oneAtATime, ...thousand}
let count = 0

/** Returns one limiter for each of the options. They share a client, and have their names in the field id. */
function newLimiters(t, ...options) {
  const permits = newClient(t)
  return options.map(each => {
    const id = `limiter${++count}`
    return Object.assign(new Limiter(permits, id, each), {id})
  })
}

const addTokens = ({id}) => callAPI("PUT", `templates/${id}%2F*`, {budgets: {tokens: {rate: thousand.rate}}})

/** Returns what anna has left at each limiter, once her leases have ended. */
function remainingAtEach(limiters) {
  return Promise.all(limiters.map(async limiter => {
    await awaitInUse(`${limiter.id}/anna`, 0)
    return remainingOf(limiter)
  }))
}

// A meeting has the cost in a limiter's options as fixed, and that of its middleware as cost.
for (const [what, meetings, used, want] of [
  ["the last estimate", [{cost: 800}, {cost: 5}], 100, [200, 900]],
  ["no limiter without a cost", [{cost: 800}, {}], 100, [900, 999]],
  ["the last limiter if none has a cost", [{}, {}], 100, [999, 900]],
  ["an estimate before a smaller fixed cost", [{cost: 800}, {fixed: 5}], 100, [900, 995]],
  ["the larger of two fixed costs", [{fixed: 800}, {fixed: 5}], 100, [900, 995]],
  ["the last of two equal fixed costs", [{fixed: 5}, {fixed: 5}], 100, [995, 900]],
  ["a fixed cost after a smaller estimate", [{cost: 5}, {fixed: 800}], 100, [995, 900]],
  ["a fixed cost of 1", [{cost: 800}, {fixed: 1}], 0, [200, 1000]],
  ["the cost that it names", [{fixed: 5}, {cost: {tokens: 800}}], {requests: 100}, [900, 999]],
]) {
  test(`req.permitd settles ${what}`, async t => {
    const limiters = newLimiters(t, ...meetings.map(({fixed}) => ({...limited, cost: fixed})))
    await addTokens(limiters[1])
    const middlewares = limiters.map((limiter, i) => limiter.middleware(() => "anna", {cost: meetings[i].cost}))
    const url = await serve(t, express().use(middlewares, (req, res) => res.end(req.permitd.settle(used))))

    assert.equal((await fetch(url)).status, 200)

    assert.deepEqual(await remainingAtEach(limiters), want)
  })
}

test("the lease of a later admission shows the request's permit, and settles only that admission", async t => {
  const [limiter] = newLimiters(t, limited)
  const request = newRequest()

  await limiter.respond("anna", {request, cost: 300}, first => limiter.respond("anna", {request, cost: 500}, later => {
    assert.deepEqual([later.lease.slots, later.lease.fence], [[0], first.lease.fence])
    assert.ok(later.lease.signal === first.lease.signal && later.lease.validity() > 0)
    later.lease.settle({requests: 20})
    return empty()
  }))

  assert.deepEqual(await remainingAtEach([limiter]), [680])
})

test("after a hang-up, a late settle corrects all that two middlewares have paid", async t => {
  const [limiter] = newLimiters(t, limited)
  let admission
  const middlewares = [500, 800].map(cost => limiter.middleware(() => "anna", {cost}))
  const url = await serve(t, express().use(middlewares, (req, res) => {
    admission = req.permitd
    res.write("first")
  }))
  await (await fetch(url)).body.cancel()
  await awaitInUse(`${limiter.id}/anna`, 0)

  admission.settle(100)

  assert.equal(await remainingOf(limiter), 900)
})

test("also pays and settles each limiter, and the call's rate is only for the first", async t => {
  const [members, companies] = newLimiters(t, thousand, {...thousand, rate: "5000/365d"})
  const options = {request: newRequest(), cost: 800, rate: "2000/365d", also: new Map([[companies, "anna"]])}

  const {headers} = await members.respond("anna", options, admission => {
    assert.equal(admission.lease.semaphore, `${members.id}/anna`)
    admission.settle(100)
    return empty()
  })

  assert.match(headers.get("RateLimit"), /^"requests";a=1200;/)
  assert.equal((await members.balances("anna", {rate: options.rate})).requests.remaining, 1900)
  assert.equal(await remainingOf(companies), 4900)
})

test("without a cost in the call, each limiter in also pays its own", async t => {
  const limiters = newLimiters(t, {...thousand, cost: 5}, thousand, {...thousand, cost: 7})
  const also = [[limiters[1], async req => req.query.user], [limiters[2], "anna"]]
  const url = await serve(t, express().use(limiters[0].middleware(() => "anna", {also}), (req, res) => res.end()))

  assert.equal((await fetch(`${url}?user=anna`)).status, 200)

  assert.deepEqual(await remainingAtEach(limiters), [995, 999, 993])
})

test("req.permitd settles all limiters of an admission, and passes over a later fixed cost", async t => {
  const [members, companies, fixed] = newLimiters(t, thousand, thousand, {...limited, cost: 5})
  const url = await serve(t, express().use(
    companies.middleware(() => "anna"),
    members.middleware(() => "anna", {cost: 800, also: [[companies, "anna"]]}),
    fixed.middleware(() => "anna"),
    (req, res) => res.end(req.permitd.settle(100)),
  ))

  assert.equal((await fetch(url)).status, 200)

  assert.deepEqual(await remainingAtEach([members, companies, fixed]), [900, 900, 995])
})

test("a refusal in also refunds its own call but no earlier one, and the request can admit again", async t => {
  const [members, companies] = newLimiters(t, limited, {...thousand, rate: "900/365d"})
  await addTokens(members)
  await companies.admit("anna", {cost: 500})
  const url = await serve(t, express().use(async (req, response) => {
    const admit = cost => members.admit("anna", {cost, response, wait: 0, also: [[companies, "anna"]]})
    const first = await admit(800).catch(refused => refused)
    await admit(100)
    const second = await admit(800).catch(refused => refused)
    const {requests, tokens} = await members.balances("anna")
    const reported = first.headers.RateLimit.split(";")[1]
    response.json([first.status, reported, second.status, requests.remaining, tokens.remaining])
  }))

  assert.deepEqual(await (await fetch(url)).json(), [429, "a=400", 429, 900, 900])

  assert.deepEqual(await remainingAtEach([members, companies]), [900, 300])
})

test("an outage or an error of a limiter in also refunds the others", async t => {
  recordWarnings(t)
  const [members, broken] = newLimiters(t, limited, {...thousand, rate: "often"})
  const unreachable = new Permitd(process.env.DEAD_URL)
  t.after(() => unreachable.close())
  const down = new Limiter(unreachable, "down", {...thousand, unavailableAfter: 100})
  const respond = other =>
    members.respond("anna", {request: newRequest(), cost: 800, also: [[other, "anna"]]}, assert.fail)

  assert.equal((await respond(down)).status, 503)
  await assert.rejects(respond(broken), /rate/)

  assert.deepEqual(await remainingAtEach([members]), [1000])
})

test("a caller that leaves while it waits for a limiter in also pays nothing", async t => {
  const [members, companies] = newLimiters(t, limited, oneAtATime)
  const caller = new AbortController()

  await companies.respond("acme", {request: newRequest()}, async () => {
    const options = {request: newRequest({signal: caller.signal}), cost: {requests: 800}, also: [[companies, "acme"]]}
    const response = members.respond("anna", options, assert.fail)
    while ((await callAPI("GET", `semaphores/${companies.id}%2Facme`)).status.waiting === 0) await sleep(10)
    caller.abort()
    assert.equal((await response).status, 429)
    return empty()
  })

  assert.deepEqual(await remainingAtEach([members]), [1000])
})

test("a caller that leaves while a limiter in also is asked without a wait pays nothing", async t => {
  const [members, companies] = newLimiters(t, thousand, thousand)
  const caller = new AbortController()
  const {acquire} = Permitd.prototype
  t.mock.method(Permitd.prototype, "acquire", function (semaphore, request) {
    if (semaphore === `${companies.id}/anna`) caller.abort()
    return acquire.call(this, semaphore, request)
  })
  const options = {request: newRequest({signal: caller.signal}), cost: 800, also: [[companies, "anna"]]}

  assert.equal((await members.respond("anna", options, assert.fail)).status, 429)

  assert.deepEqual(await remainingAtEach([members, companies]), [1000, 1000])
})

test("a settle that does not fit one limiter of also corrects none", async t => {
  const [members, companies] = newLimiters(t, thousand, thousand)
  await addTokens(members)

  await members.respond("anna", {request: newRequest(), cost: 800, also: [[companies, "anna"]]}, admission => {
    assert.throws(() => admission.settle({tokens: 100}), /names none of the costs/)
    return empty()
  })

  assert.deepEqual(await remainingAtEach([members, companies]), [200, 200])
  assert.equal((await members.balances("anna")).tokens.remaining, 200)
})

test("the lost permit of a limiter in also cuts the response off", async t => {
  const [members, companies] = newLimiters(t, thousand, oneAtATime)
  const response = await members.respond("anna", {request: newRequest(), also: [[companies, "acme"]]}, () =>
    new Response(new ReadableStream()))
  const failure = assert.rejects(response.text(), /its permit was lost/)
  const {items: [lease]} = await callAPI("GET", `leases?semaphore=${companies.id}%2Facme`)

  await callAPI("DELETE", `semaphores/${companies.id}%2Facme/leases/${lease.id}`)

  await failure
  await awaitInUse(`${members.id}/anna`, 0)
})

test("a wrong also fails before any limiter is asked", async t => {
  const [members, companies] = newLimiters(t, thousand, thousand)
  const {mock} = t.mock.method(Permitd.prototype, "acquire")
  const respond = also => members.respond("anna", {request: newRequest(), also}, assert.fail)

  for (const also of [[companies, "acme"], {companies: "acme"}, companies, [["acme", companies]], [[companies]]]) {
    await assert.rejects(respond(also), /as in also: \[\[companies, companyId]]/)
    assert.throws(() => members.middleware(() => "anna", {also}), /also takes pairs/)
  }
  await assert.rejects(respond([[companies, undefined]]), /takes a user's id, not undefined/)
  await assert.rejects(members.admit("anna", {also: [[companies, "acme"]]}), /concurrency and also need it/)
  assert.throws(() => new Limiter(newClient(t), "fixed", {also: []}), /a limiter takes no also/)
  assert.equal(mock.callCount(), 0)
})
