// The application of main.go, with the JavaScript library. The variable LIBRARY has the path of permitd.js.
import process from "node:process"
import {createInterface} from "node:readline"
import {setImmediate as nextRound, setTimeout as sleep} from "node:timers/promises"

/** @type {import("../../../web/static/permitd.js")} */
const {Permitd} = await import(String(process.env.LIBRARY))
const [count, limit, work, wait, timeout] = process.argv.slice(3).map(Number)
const clients = Array.from({length: count}, () => new Permitd(process.argv[2]))
const times = {wait, timeout: timeout || undefined}
let calls = 0
let grants = 0
let failures = 0

/** Makes one call through the next client. */
async function call() {
  const lease = await clients[calls++ % count].acquire("work", {limit, ...times}).catch(() => void failures++)
  if (!lease) return
  grants++
  await sleep(work)
  await lease.release()
}

/** @param {number} millis for which to block the event loop, as a synchronous call does */
function block(millis) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, millis)
}

/** @param {number} millis */
async function blockEachRound(millis) {
  for (;;) {
    await nextRound()
    block(millis)
  }
}

/** @type {Record<string, (count: number, millis: number) => Promise<void> | void>} */
const orders = {
  async arrive(perSecond, millis) {
    const began = performance.now()
    for (let done = 0, elapsed = 0; elapsed < millis;) {
      await sleep(2)
      elapsed = Math.min(performance.now() - began, millis)
      for (; done < perSecond * elapsed / 1000; done++) call().catch(() => {})
    }
  },

  async pace(callers, millis) {
    const end = performance.now() + millis
    await Promise.all(Array.from({length: callers}, async () => {
      while (performance.now() < end) {
        await clients[0].consume("paced", {rate: `${callers}/s`, ...times}).then(() => grants++, () => failures++)
        await sleep(work)
      }
    }))
  },

  queue(jobs, millis) {
    for (let i = 0; i < jobs; i++) clients[0].holding("jobs", {limit: 4}, () => block(millis)).catch(() => {})
  },

  lag(_threads, millis) {
    void blockEachRound(millis)
  },
}

for await (const line of createInterface({input: process.stdin})) {
  const [verb, number, millis] = line.split(" ")
  await orders[verb](Number(number), Number(millis))
  console.log(`${grants} ${failures}`)
  grants = failures = 0
}
await Promise.all(clients.map(client => client.close()))
process.exit()
