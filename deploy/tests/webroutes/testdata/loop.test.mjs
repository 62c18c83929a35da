// A request that admits each of its steps keeps no admission that has ended. javascript_test.go runs this file.
import assert from "node:assert/strict"
import test from "node:test"
import {setImmediate} from "node:timers/promises"
import {Limiter} from "../../../../web/static/limiter.js"
import {Permitd} from "../../../../web/static/permitd.js"
import {awaitInUse, express, hourly, newClient, oneAtATime, recordWarnings, serve, thousand} from "./support.mjs"

const steps = 150
const limited = {...oneAtATime, ...thousand}

/**
 * Calls step again and again in one request. It returns how many of the admissions or refusals are then in memory, and
 * how often the response has got another method or listener after the first step.
 */
async function runLoop(t, step) {
  const url = await serve(t, express().use(async (req, response) => {
    const results = []
    const hooks = new Set()
    let firstHooks
    for (let i = 0; i < steps; i++) {
      // The limiter keeps an admission's headers, but not the admission itself.
      results.push(await step(response).then(({headers}) => new WeakRef(headers)))
      for (const hook of [response.writeHead, response.end, ...response.listeners("close")]) hooks.add(hook)
      firstHooks ??= hooks.size
    }
    // A WeakRef keeps its target until the end of the current task.
    await setImmediate()
    globalThis.gc()
    response.json({kept: results.filter(result => result.deref()).length, laterHooks: hooks.size - firstHooks})
  }))
  return (await fetch(url)).json()
}

for (const [name, finish, kept] of [
  ["settled", admission => admission.settle(1), 2],
  ["unsettled", () => {}, 101],
  ["released", admission => admission.lease.release(), 1],
]) {
  test(`a loop keeps ${kept} of its ${name} admissions`, async t => {
    const limiter = new Limiter(newClient(t), name, limited)

    const got = await runLoop(t, async response => {
      const admission = await limiter.admit("anna", {cost: 2, response})
      await finish(admission)
      return admission
    })

    assert.deepEqual(got, {kept, laterHooks: 0})
  })
}

test("a loop keeps only its latest refusal", async t => {
  const limiter = new Limiter(newClient(t), "refused", hourly)
  await limiter.admit("anna")

  const got = await runLoop(t, response => limiter.admit("anna", {response}).then(assert.fail, refused => refused))

  assert.deepEqual(got, {kept: 1, laterHooks: 0})
})

test("a loop keeps no more admissions in an outage", async t => {
  recordWarnings(t)
  const unreachable = new Permitd(process.env.DEAD_URL)
  t.after(() => unreachable.close())
  const limiter = new Limiter(unreachable, "down", {...limited, wait: 0, failOpen: true})

  const got = await runLoop(t, response => limiter.admit("anna", {cost: 2, response}))

  assert.deepEqual(got, {kept: 101, laterHooks: 0})
})

test("a loop that outlasts its response keeps no permit", async t => {
  const limiter = new Limiter(newClient(t), "outlasts", {...oneAtATime, wait: 0})
  const {promise: kept, resolve: keep} = Promise.withResolvers()
  await fetch(await serve(t, async (req, response) => {
    await limiter.admit("anna", {response})
    keep(response.end())
  }))
  await awaitInUse("outlasts/anna", 0)

  await limiter.admit("anna", {response: await kept})

  await awaitInUse("outlasts/anna", 0)
})
