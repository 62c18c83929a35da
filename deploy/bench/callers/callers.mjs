// The application of main.go, with the JavaScript library. The variable LIBRARY has the path of permitd.js.
import process from "node:process"
import {createInterface} from "node:readline"
import {setTimeout as sleep} from "node:timers/promises"

/** @type {import("../../../web/static/permitd.js")} */
const {Permitd} = await import(String(process.env.LIBRARY))
const [count, limit, work, wait, timeout] = process.argv.slice(3).map(Number)
const clients = Array.from({length: count}, () => new Permitd(process.argv[2]))
let calls = 0
let grants = 0

/** Makes one call through the next client. It rejects if the call gets no permit. */
async function call() {
  const lease = await clients[calls++ % count].acquire("work", {limit, wait, timeout: timeout || undefined})
  grants++
  await sleep(work)
  await lease.release()
}

for await (const line of createInterface({input: process.stdin})) {
  const [perSecond, millis] = line.split(" ").map(Number)
  const began = performance.now()
  for (let done = 0, elapsed = 0; elapsed < millis;) {
    await sleep(2)
    elapsed = Math.min(performance.now() - began, millis)
    for (; done < perSecond * elapsed / 1000; done++) call().catch(() => {})
  }
  console.log(grants)
  grants = 0
}
await Promise.all(clients.map(client => client.close()))
process.exit()
