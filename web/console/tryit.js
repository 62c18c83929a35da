// Try it: take a permit here, in another tab or from a program, and see who has which. Time flows down: the line, the slots, the past.
import {signal} from "@preact/signals"
import {useEffect, useState} from "preact/hooks"
import {inForce} from "./limits.js"
import {client, heldSince, may, permitsOf, useTopic} from "./live.js"
import {limitMax} from "./rates.js"
import {toSemaphore} from "./route.js"
import {shellQuote} from "./syntax.js"
import {clock, Copy, count, Empty, html, Name, Pairs, plural, sentence, span} from "./ui.js"

const semaphore = "playground"
const limit = 3
const anyTab = "Browser tab"
/** The suffix tells this tab's waiters and past holds from those of other tabs. */
const thisTab = `${anyTab} ${Math.random().toString(36).slice(2, 8)}`
const waitersShown = 6
const slotsShown = 6

const mine = signal([]) // requests of this tab: {key, stop, ahead, turn, lease}. It keeps its leases also while it shows other pages
const mishap = signal(/** @type {{title: string, text: string} | null} */ (null)) // why a request failed, or a lease was lost
const past = signal([]) // {slot, holder, from, to} that have ended since this page was opened
let held = new Map() // of the holds that were there before: those that are not any more have ended

const change = (key, news) => mine.value = mine.value.map(r => r.key === key ? {...r, ...news} : r)
const drop = key => mine.value = mine.value.filter(r => r.key !== key)

async function take() {
  const key = Symbol()
  const stop = new AbortController()
  mine.value = [...mine.value, {key, stop}]
  mishap.value = null
  try {
    const onWaiting = ({ahead, expected}) => change(key, {ahead, turn: expected && Date.now() + expected})
    const lease = await client.acquire(semaphore, {limit, holder: thisTab, signal: stop.signal, onWaiting})
    change(key, {lease})
    lease.signal.addEventListener("abort", () => {
      const {reason} = lease.signal
      drop(key)
      if (reason?.name !== "LostError") return
      mishap.value = {title: "Your permit is gone.", text: sentence(reason.message)}
      give({lease}) // A revoked lease keeps its permit until it is released.
    })
  } catch (error) {
    drop(key)
    if (!stop.signal.aborted) mishap.value = {title: "No permit.", text: sentence(error.detail ?? error.message)}
  }
}

const give = request => request.lease ? request.lease.release().catch(() => {}) : request.stop.abort()

// remember notes the holds that have ended.
function remember(leases, at) {
  const slots = leases.flatMap(l => permitsOf(l, semaphore).slots.map(slot => [l.id + slot, {slot, holder: l.holder, from: heldSince(l)}]))
  const now = new Map(slots)
  const ended = [...held].filter(([key]) => !now.has(key)).map(([, hold]) => ({...hold, to: at}))
  held = now
  if (ended.length) past.value = [...past.value, ...ended].slice(-100)
}

export function TryIt() {
  const state = useTopic("semaphore:" + semaphore)
  const [time, setTime] = useState(Date.now())
  useEffect(() => {
    const timer = setInterval(() => setTime(Date.now()), 1000)
    return () => clearInterval(timer)
  }, [])
  const leases = [...state.leases?.values() ?? []].filter(l => !l.cooling)
  useEffect(() => {
    if (state.at) remember(leases, state.at)
  }, [state])
  if (may("lease") === false) {
    return html`<h1 class="alone">Try it</h1><${Empty} title="Not allowed">
      Your token cannot take permits. Ask for one with the scope “lease”.<//>`
  }
  const waiters = [...state.waiters?.values() ?? []].sort((a, b) => a.ahead - b.ahead)
  const {definition, status} = inForce(state.semaphores?.get(semaphore) ?? {definition: {limit}, status: {available: limit}})
  const own = mine.value.filter(r => r.lease).map(r => r.lease)
  const last = mine.value.at(-1)
  const blind = Boolean(state.error) // The token may take permits, but not see who else does.
  return html`<div class="try">
    <section>
      <h1>Try it</h1>
      <p class="answer" role="status">${mishap.value && html`<b class="warn">${mishap.value.title}</b> ${mishap.value.text}<br />`}
        <${Answer} ...${{own, last, blind, paused: definition.paused, waiting: status.waiting, free: status.available, all: definition.limit}} /></p>
      <div class="buttons">
        <button class="main large" onClick=${() => last ? give(last) : take()}>
          ${!last ? "Take a permit" : last.lease ? "Release my permit" : "Leave the queue"}</button>
        ${last && html`<button class="large" onClick=${take}>Take another</button>`}
        <p>Open this page in <a href=${location.href} target="_blank">another tab</a>, then close one. Its permit goes to the next in the queue.</p>
      </div>
      ${blind ? html`<p class="hint">To see the holders and the queue, you need the scope “read” for ${semaphore}.</p>` : html`<div class="in-line"><h2>Queue</h2>
        ${waiters.length === 0 && html`<p>nobody</p>`}
        <ol>${waiters.slice(0, waitersShown).map(w => html`<li key=${w.id}><b>${w.ahead + 1}</b> <${Who} of=${w.holder} />
          ${" "}<small>waits ${span(time - w.told + w.waited_ms)}</small></li>`)}
          ${status.waiting > waitersShown && html`<li>
            <a href=${toSemaphore(semaphore)}>and ${count(status.waiting - waitersShown)} more</a></li>`}</ol>
      </div>
      <div class="flow">
        ${Array.from({length: Math.min(definition.limit, slotsShown)}, (_, slot) => html`<${Slot} key=${slot} ...${{slot, time, leases, own}} />`)}
        <ol class="times" aria-hidden="true"><li>now</li><li>1 min ago</li><li>2 min ago</li></ol>
      </div>
      ${definition.limit > slotsShown && html`<p class="hint">These are the first ${slotsShown} slots.
        ${" "}<a href=${toSemaphore(semaphore)}>See all holders</a>.</p>`}`}
    </section>
    <aside>
      <h2>Your lease</h2>
      ${own.length ? html`<${Mine} lease=${own.at(-1)} />`
        : html`<p class="hint">A lease says which permit is yours and how long you may trust that.</p>`}
      <${Programs} />
      <h2>Three things to try</h2>
      <ol class="hints">
        <li>Close the other tab. The next in the queue has its permit at once.</li>
        <li>Switch your network off. The ring runs down, and only then does your slot move on.</li>
        <li>Stop curl with Ctrl+C. Its slot is free the same moment.</li>
      </ol>
    </aside>
  </div>`
}

function Answer({own, last, blind, paused, free, all, waiting}) {
  const pause = paused && `An operator has paused ${semaphore}, so nobody gets a permit until grants are resumed.`
  if (last && !last.lease) {
    if (last.ahead === undefined) return "Asking…"
    if (paused) return html`<b>You wait.</b> ${pause}`
    return html`<b>You wait.</b> ${last.ahead ? `${plural(last.ahead, "request is", "requests are")} ahead of yours.` : "You are the next."}
      ${last.turn && ` It should be your turn at about ${clock(last.turn)}.`}`
  }
  const rest = paused ? pause : blind || all === limitMax ? "" : free > 0 ? `${free} of ${all} permits ${free === 1 ? "is" : "are"} free.`
    : `All ${all} permits are taken${waiting ? `, and ${plural(waiting, "waits", "wait")}` : ""}.`
  return own.length ? html`<b>You hold slot ${own.flatMap(lease => lease.slots).join(" and ")}.</b> ${rest}` : html`<b>${rest || "You hold no permit."}</b>`
}

const Who = ({of}) => html`<${Name} of=${of === thisTab ? "This tab" : of.startsWith(anyTab) ? "Another tab" : of} />`

const headSpace = 128 // px of a block before time begins to flow
const perSecond = 128 / 60

// Slot is a column: who has it, and below those who had it. A longer hold is a longer block.
function Slot({slot, time, leases, own}) {
  const lease = leases.find(l => permitsOf(l, semaphore).slots.includes(slot))
  const ours = lease && own.find(l => l.id === lease.id)
  const down = at => headSpace + Math.max(0, time - at) / 1000 * perSecond
  const px = (top, end) => ({top: `${top}px`, height: `${Math.max(0, end - top)}px`})
  return html`<div class="slot">
    ${!lease && html`<div class="hold nobody" style=${px(0, headSpace)}><small>Slot ${slot}</small><strong>Free</strong></div>`}
    ${lease && html`<div key=${lease.id} class="hold ${ours ? "own" : ""}" style=${px(0, down(heldSince(lease)))}>
      <small>Slot ${slot}</small>${ours && html`<${Ring} lease=${ours} />`}
      <strong><${Who} of=${lease.holder} /></strong>
      <small>held ${span(time - heldSince(lease))}${lease.revoked && ", revoked"}</small></div>`}
    ${past.value.filter(hold => hold.slot === slot).map(({holder, from, to}) => html`
      <div class="hold ended" style=${px(down(to) + 4, down(from))}><small><${Who} of=${holder} /></small></div>`)}
  </div>`
}

const ttl = 30_000
const round = 2 * Math.PI * 21

// Ring shows how long a lease can be trusted.
function Ring({lease}) {
  const left = Math.min(ttl, lease.validity())
  const seconds = Math.floor(left / 1000)
  return html`<svg class="ring" width="48" height="48" viewBox="0 0 48 48" role="img" aria-label="Valid for ${seconds} s">
    <circle cx="24" cy="24" r="21" />
    <circle class="left" cx="24" cy="24" r="21" stroke-dasharray="${left / ttl * round} ${round}" transform="rotate(-90 24 24)" />
    <text x="24" y="29">${seconds}</text></svg>`
}

const Mine = ({lease}) => html`<${Pairs} of=${{
  Id: html`<code>${lease.id}</code>`,
  Slot: lease.slots.join(", "),
  Fence: html`<code>${lease.fence}</code>`,
  "Valid for": `${span(lease.validity())} more. Renewed while this tab is open.`,
}} />`

const here = new URL(".", location.href).href
const url = here.replace(/\/$/, "")
const urlFlag = url === "http://127.0.0.1:7707" ? "" : ` --url ${shellQuote(url)}`

// run is a command that holds a permit for a minute.
export const run = (name, limit) => `permitd run ${shellQuote(name)} --limit ${limit}${urlFlag} -- sleep 60`

const programs = {
  "permitd run": run(semaphore, limit),
  curl: `# holds a permit for as long as curl runs
curl -N --fail-with-body -X POST -H 'Accept: text/plain' \\${sessionStorage.token ? `
  -H "Authorization: Bearer $PERMITD_TOKEN" \\` : ""}
  ${shellQuote(`${url}/v1/semaphores/${semaphore}/hold?limit=${limit}&wait=1h`)}`,
  Go: `c, err := client.New(client.Config{URL: "${url}"})
if err != nil {
	log.Fatal(err)
}
defer c.Close()
lease, err := c.Acquire(ctx, "${semaphore}", client.Request{Limit: ${limit}})
if err != nil {
	log.Fatal(err)
}
defer lease.Release()
work(lease.Context())`,
  Python: `import permitd, time

permits = permitd.Client("${url}")
with permits.acquire("${semaphore}", limit=${limit}) as lease:
    print("slot", lease.slots[0])
    time.sleep(60)`,
  JavaScript: `import {Permitd} from "${here}permitd.js"

const permits = new Permitd("${url}")
const lease = await permits.acquire("${semaphore}", {limit: ${limit}})
console.log("slot", lease.slots[0])
setTimeout(() => lease.release(), 60_000)`,
}

function Programs() {
  const [shown, show] = useState("permitd run")
  const tab = name => html`<button role="tab" class="plain" aria-selected=${name === shown} onClick=${() => show(name)}>${name}</button>`
  return html`<h2>The same from a program</h2>
    <div class="tabs">
      <div role="tablist" aria-label="Languages">${Object.keys(programs).map(tab)}</div><${Copy} text=${programs[shown]} />
    </div>
    <pre role="tabpanel" aria-label=${shown} tabindex="0"><code>${programs[shown]}</code></pre>`
}
