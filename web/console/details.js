// What a click on a row shows: why a request waits, and all that is known of a lease. Also the waiters that a search finds.
import {useState} from "preact/hooks"
import {read, save} from "./conflicts.js"
import {ask, askAfter, leaveDialogs} from "./dialog.js"
import {toHistory} from "./history.js"
import {api, at, heldSince, may, useAnswer} from "./live.js"
import {breakDialog, explainEnded, revokeDialog} from "./operate.js"
import {toSemaphore} from "./route.js"
import {count, Field, html, Icon, Name, Pairs, Since, span, withCode} from "./ui.js"

/**
 * Opens is the name in a row, which makes all of the row a button.
 * @param {{holder: string, onClick: () => void}} props
 */
export const Opens = ({holder, onClick}) => html`<button class="row plain" aria-haspopup="dialog" onClick=${onClick}>
  <${Name} of=${holder} /></button>`

/** @type {(name: string) => unknown} */
const semaphoreLink = name => html`<a href=${toSemaphore(name)} onClick=${leaveDialogs}><${Name} of=${name} /></a>`

/**
 * NoLongerWaits shows the server's note on the request's lease. Without a lease, that note is about a failed search for the id.
 * @param {{note?: string, id: string, name: string}} props
 */
const NoLongerWaits = ({note, id, name}) => note && !note.includes(id) ? html`<p>${withCode(note)}</p>`
  : html`<p>This request no longer waits. If it was granted, <a href=${toHistory(name)} onClick=${leaveDialogs}>the history</a> has its lease.</p>`

/** @type {(steps: any[]) => any[]} returns each revoked lease in the way once, with its semaphore */
const revokedHolders = steps => [...new Map(steps.flatMap(({holders = [], semaphore}) =>
  holders.filter((/** @type {any} */ holder) => holder.revoked).map((/** @type {any} */ holder) => [holder.id, {...holder, semaphore}]))).values()]

/**
 * Explanation keeps the server's explanation of a wait up to date.
 * @param {{waiter: any, name: string}} props
 */
function Explanation({waiter, name}) {
  const [answer, setAnswer] = useState(/** @type {any} */ (null))
  const id = answer?.items?.[0]?.steps[0].first_id ?? waiter.first_id ?? waiter.id // each poll gives a waiter a new id
  useAnswer(async () => setAnswer(await api("GET", `why?q=${id}`).catch(error => ({error: error.message}))), 2000, id)
  if (!answer) return html`<p>Asking the server…</p>`
  if (answer.error) return html`<p class="refused" role="alert"><${Icon} of="bad" />${answer.error}</p>`
  if (!answer.items.length) return html`<${NoLongerWaits} note=${answer.note} id=${id} name=${name} />`
  const back = () => showWaiter({...waiter, id}, name)
  const isHere = (/** @type {any} */ item) => Number(item.steps[0].semaphore === name) // each name of the request has an item
  const steps = answer.items.flatMap((/** @type {any} */ item) => item.steps)
  const blocking = [...new Set(steps.flatMap((/** @type {any} */ step) => step.semaphore ?? []))]
  return html`<div class="why">
    ${answer.items.toSorted((/** @type {any} */ a, /** @type {any} */ b) => isHere(b) - isHere(a)).map((/** @type {any} */ found) => html`
    ${found.steps.map((/** @type {any} */ step) => html`<p key=${step.id}>${withCode(step.text)}</p>`)}
    <dl>${found.actions.map((/** @type {any} */ action) => html`<dt>${action.text}:</dt><dd><code>${action.command}</code>
      <button type="button" class="small" onClick=${() => confirmAction(action, back)}>${actions[action.kind].verb}…</button></dd>`)}</dl>`)}
    ${may("operate") && revokedHolders(steps).map(holder => html`<p key=${holder.id}>
      <button type="button" class="link bad" onClick=${() => confirmBreak(holder, back)}>Break the lease of <${Name} of=${holder.holder} />…</button></p>`)}
    ${answer.note && html`<p>${withCode(answer.note)}</p>`}
    ${blocking.length > 0 && html`<p>See the semaphore ${blocking.map((each, i) => [i > 0 && " or ", semaphoreLink(each)])}.</p>`}
    <p>The request's id is <span class="mono">${id}</span>.</p>
    ${may("operate") && html`<p><button type="button" class="link" onClick=${() => promote({...waiter, id}, name)}>Move this request to the front…</button></p>
      <button type="button" class="link bad" onClick=${() => removeWaiter({...waiter, id}, name)}>Remove this request from the queue…</button>`}
  </div>`
}

/** @type {(waiter: {semaphore: string, id: string}, fields: object) => Promise<unknown>} */
const revoke = ({semaphore, id}, fields) =>
  api("POST", at("semaphores", semaphore, `/leases/${id}/revoke`), fields).catch(explainEnded("request"))

/** @type {(action: {semaphore: string, id: string}, after?: string) => Promise<any>} No endpoint reads a single lease. */
async function readLease(action, after = "0") {
  const {items, next} = await api("GET", at("semaphores", action.semaphore, "/leases") + `&count=1000&after=${after}`)
  const lease = items.find((/** @type {any} */ item) => item.id === action.id)
  if (lease) return {...lease, told: Date.now()}
  if (!next) throw new Error("The lease has ended already.")
  return readLease(action, next)
}

/** @type {Record<string, {verb: string, needsReason?: boolean, patch?: object, run?: (action: any, fields: object) => unknown}>} what the commands of an explanation do, by kind */
const actions = {
  revoke_lease: {verb: "Revoke"},
  revoke_waiter: {verb: "Remove", needsReason: true, run: revoke},
  resume: {verb: "Resume", patch: {paused: false}},
  refill: {verb: "Refill", run: ({semaphore, budget, share, common}) => api("POST", at("semaphores", semaphore, "/refill"), {budget, share, common})},
  enable_slots: {verb: "Enable", patch: {disabled_slots: []}},
  resume_nodes: {verb: "Resume", needsReason: true, run: (_, fields) => api("POST", "nodes/resume", fields)},
}

/**
 * confirmAction asks before it does what a command would. Then it goes back, since it may take several commands.
 * @type {(action: any, back: () => void) => Promise<void>}
 */
const confirmAction = askAfter(async (action, back) => {
  if (action.kind === "revoke_lease") return revokeDialog(await readLease(action), action.semaphore, back)
  const {verb, needsReason, patch, run} = actions[action.kind]
  const seen = patch && await read("semaphores", action.semaphore)
  return {
    title: "Run this command?",
    body: html`<div class="why"><p>${action.text}:</p><code>${action.command}</code></div>
      ${seen && html`<${Pairs} of=${{
        "Paused by": [seen.status.pause?.by, seen.status.pause?.reason].filter(Boolean).join(": "),
        "Disabled slots": seen.definition.disabled_slots?.join(", "),
      }} />`}
      ${needsReason && html`<${Field} name="reason" label="Reason" hint="The events keep it." required maxlength="200" />`}`,
    verb,
    run: async (/** @type {object} */ fields) => {
      await (seen ? save(seen, "PATCH", patch) : run?.(action, fields))
      back()
    },
  }
})

/** @type {(holder: {semaphore: string, id: string}, back: () => void) => Promise<void>} */
const confirmBreak = askAfter(async (holder, back) => breakDialog(await readLease(holder), holder.semaphore, "", back))

/**
 * FoundWaiters lists the longest waits that have a text in their holder, or as their id or semaphore.
 * @param {{q: string}} props
 */
export function FoundWaiters({q}) {
  const [answer, setAnswer] = useState(/** @type {any} */ (null))
  useAnswer(async (/** @type {() => boolean} */ wanted) => {
    await new Promise(resolve => setTimeout(resolve, 300)) // the server reads all queues, so not for each key that is typed
    const found = wanted() && await api("GET", `why?q=${encodeURIComponent(q)}`)
    if (wanted()) setAnswer({...found, q})
  }, 5000, q)
  if (answer?.q !== q) return null
  const matches = (/** @type {any} */ w) => w.holder.toLowerCase().includes(q.toLowerCase()) || [w.id, w.first_id, ...Object.keys(w.permits)].includes(q)
  const waiters = [...new Map(answer.items.flatMap((/** @type {any} */ e) => e.steps).filter(matches).map((/** @type {any} */ w) => [w.id, w])).values()]
  return waiters.length > 0 && html`<section class="found" aria-label="Waiters"><h2>Waiters</h2>
    ${waiters.map(w => html`<p key=${w.id}>
      <button class="link" aria-haspopup="dialog" onClick=${() => showWaiter({...w, id: w.first_id ?? w.id}, Object.keys(w.permits)[0])}>
        <${Name} of=${w.holder} /></button> has waited ${span(w.waited_ms)} for ${Object.keys(w.permits).join(w.any ? " or " : " and ")}.</p>`)}
    ${answer.matches > waiters.length && html`<p>${count(answer.matches)} match. Type more of the holder, or the request's id.</p>`}</section>`
}

/** @type {(waiter: any, name: string) => void} name is the semaphore in whose queue it was clicked */
export const showWaiter = (waiter, name) => ask({title: `Why does ${waiter.holder} wait?`, body: html`<${Explanation} waiter=${waiter} name=${name} />`})

/** @type {(waiter: any, name: string) => void} afterwards shows why the request still waits, or that it was granted */
const promote = (waiter, name) => ask({
  title: "Move this request to the front?",
  body: html`<p><b><${Name} of=${waiter.holder} /></b> moves ahead of all priorities and tenants.
    ${" "}No holder is stopped, and limits, budgets and pauses still apply.</p>
    <${Field} name="reason" label="Reason" hint="The events keep it." required maxlength="200" />`,
  verb: "Move it to the front",
  run: async fields => {
    const {id} = await api("POST", at("semaphores", name, `/waiters/${waiter.id}/promote`), fields)
    showWaiter({...waiter, id, first_id: undefined}, name)
  },
})

/** @type {(waiter: any, name: string) => void} */
const removeWaiter = (waiter, name) => ask({
  title: "Remove this request?",
  body: html`<p><b><${Name} of=${waiter.holder} /></b> leaves the queue of ${Object.keys(waiter.permits).join(" and ")}, and its acquire fails.
    If it has just been granted, its lease is revoked.</p>
    <${Field} name="reason" label="Reason" hint="The caller is told, and the events keep it." required maxlength="200" />`,
  verb: "Remove the request",
  run: fields => revoke({semaphore: name, id: waiter.id}, fields),
})

/**
 * Permits is what a lease has of one semaphore.
 * @param {{of: any}} props
 */
const Permits = ({of}) => html`<${Pairs} of=${{
  Semaphore: semaphoreLink(of.semaphore),
  Weight: !of.weight ? "0, because it was granted within another lease"
    : `${count(of.weight)}${of.weight === of.requested ? "" : `, for ${count(of.requested)} requested`}`,
  "Policy's reason": of.policy_reason,
  "Policy's fault": of.policy_fault && `${of.policy_fault}; on_fault let the request in`,
  Slots: of.slot_names?.join(", "),
  Cost: Object.entries(of.cost ?? {}).map(([budget, amount]) => `${count(Number(amount))} ${budget}`).join(", "),
}} />`

/** @param {any} lease as it was when it was clicked */
export const showLease = lease => ask({
  title: `The lease of ${lease.holder}`,
  body: html`<div class="lease">
    <${Pairs} of=${{
      Holder: lease.holder,
      User: lease.principal,
      From: lease.address,
      Granted: html`<${Since} at=${heldSince(lease)} ago=" ago" />`,
      State: lease.cooling ? "released, and kept by min_hold"
        : lease.uncollected ? "uncollected: its client polls, and has not asked again yet"
        : lease.revoked && "revoked",
      Tenant: lease.share,
      Id: html`<span class="mono">${lease.id}</span>`,
      Fence: html`<span class="mono">${lease.fence}</span>`,
    }} />
    ${lease.permits.map((/** @type {any} */ of) => html`<${Permits} key=${of.semaphore} of=${of} />`)}</div>`,
})
