// What operators do to semaphores and leases. Each dialog says what will happen, in the words of who it happens to.
import {useState} from "preact/hooks"
import {checkCallersOnce, isLeftToCallers, readAgain, readTemplates, save, seenIn} from "./conflicts.js"
import {ask, askAfter, unchanged} from "./dialog.js"
import {inForce, untilBelowLimit} from "./limits.js"
import {api, at, heldSince, now} from "./live.js"
import {hasBudgets, isRateLimit} from "./rates.js"
import {askToRemove, askToRemoveTemplate, matches} from "./removal.js"
import {go, toSemaphore} from "./route.js"
import {Declares, editorOf, Limit, newDefinition, NewSettings, shownLimit} from "./settings.js"
import {isListed} from "./syntax.js"
import {count, Field, html, Name, plural, span, Until, warning} from "./ui.js"

const path = (name, below) => at("semaphores", name, below)

/**
 * Holds says who has a lease, with all its semaphores: ending it takes the permits of each.
 * @param {{lease: any}} props
 */
function Holds({lease}) {
  const permits = lease.permits
    .map((/** @type {any} */ p) => `${p.weight ? plural(p.weight, "permit") : "a lease without permits"} of ${p.semaphore}`)
  return html`<b><${Name} of=${lease.holder} /></b>
    ${` has held ${new Intl.ListFormat("en").format(permits)} for ${span(now.value - heldSince(lease))}, from ${lease.address}.`}
    ${isInNobodysWay(lease) && " It counts against no limit, so it is in nobody's way."}`
}

/** @type {(lease: any) => boolean} A tenant's cap also counts the permits that an added limit does not. */
const isInNobodysWay = ({permits, share}) => permits.every((/** @type {any} */ p) => !p.weight || p.uncounted && !share)

/**
 * AfterRevoke says when a holder learns of a revoke, and when its lease ends.
 * @param {{lease: any}} props
 */
function AfterRevoke({lease}) {
  if (lease.uncollected) return html`<p>It polls, and has not collected this lease yet. So nobody has to stop, and the lease ends immediately.</p>`
  if (lease.kept) return html`<p>It is told to stop. The lease ends when it releases, or when its TTL is over.</p>`
  const end = lease.ends_in_ms === undefined ? "after the semaphore's TTL" : html`in <${Until} at=${lease.told + lease.ends_in_ms} />`
  return html`<p>No connection keeps this lease, so the holder learns of a revoke only when it renews. The lease ends ${end} at the latest.
    ${" "}If you know that the holder is gone, break the lease.</p>`
}

const endedKinds = ["unknown_lease", "lease_released", "lease_expired", "lease_broken", "lease_revoked", "superseded"]

/** @type {(subject: string) => (error: any) => never} replaces the server's advice, which is meant for the caller */
export const explainEnded = subject => error => {
  throw endedKinds.includes(error.kind) ? new Error(`The ${subject} has ended already.`) : error
}

/** @type {(lease: any, name: string) => void} */
export const revokeLease = (lease, name) => ask(revokeDialog(lease, name))

/**
 * revokeDialog is the safe way to end a lease, and offers the immediate one.
 * @param {any} lease
 * @param {string} name of the semaphore
 * @param {() => void} [next] is called when either way has succeeded
 * @returns {import("./dialog.js").Asked}
 */
export const revokeDialog = (lease, name, next) => ({
  title: "Revoke this lease?",
  body: html`<p><${Holds} lease=${lease} /></p><${AfterRevoke} lease=${lease} />
    <${Field} name="reason" label="Reason" hint="For the holder and the events." required maxlength="200" />
    ${!lease.uncollected && html`<button type="button" class="link bad" onClick=${e => breakLease(lease, name, e.target.form.reason.value, next)}>
      Break it at once instead…</button>`}`,
  verb: "Revoke the lease",
  run: ({reason}) => api("POST", path(name, `/leases/${lease.id}/revoke`), {reason}).then(next, explainEnded("lease")),
})

export const breakLease = (lease, name, typedReason, next) => ask(breakDialog(lease, name, typedReason, next))

/** @type {(lease: any, name: string, typedReason?: string, next?: () => void) => import("./dialog.js").Asked} */
export const breakDialog = (lease, name, typedReason = "", next) => ({
  title: "Break this lease?",
  body: html`<p><${Holds} lease=${lease} /></p>
    <p>The lease ends immediately.
      ${!isInNobodysWay(lease) && " If the holder still works, the limit can be exceeded."}</p>
    <${Field} name="reason" label="Reason" hint="For the holder and the events." required maxlength="200"
      defaultValue=${typedReason} />`,
  verb: "Break the lease", danger: true,
  run: ({reason}) => api("DELETE", `${path(name, "/leases/" + lease.id)}&reason=${encodeURIComponent(reason)}`)
    .then(next, explainEnded("lease")),
})

/** @param {{name: string}} semaphore */
export const pause = ({name}) => ask({
  title: `Pause grants of ${name}?`,
  body: html`<p>Nothing more is granted. Those who hold permits keep them.</p>
    <${Field} name="pause_reason" label="Reason" hint="Shown to whoever asks why a request waits." maxlength="200" />`,
  verb: "Pause grants",
  run: fields => api("PATCH", path(name), {paused: true, pause_reason: fields.pause_reason || undefined}),
})

/** @type {(semaphore: any) => Promise<void>} */
export const resume = askAfter(async semaphore => {
  const {name, status: {waiting}} = semaphore
  const seen = seenIn("semaphores", semaphore)
  const freezes = (await readTemplates()).filter(template => template.definition.paused && matches(template.name, name))
    .map(template => template.name + (template.pause?.reason ? ` (${template.pause.reason})` : ""))
  return {
    title: `Resume grants of ${name}?`,
    body: html`<p>${plural(waiting, "request waits", "requests wait")}.</p>
      ${freezes.length > 0 && warning(`This lets all callers of ${name} through the freeze of ${freezes.join(" and ")}.`)}`,
    verb: "Resume grants",
    run: () => save(seen, "PATCH", {paused: false}),
  }
})

export function resize(semaphore) {
  const seen = seenIn("semaphores", semaphore)
  const mayRemove = () => hasBudgets(seen.definition) && !isRateLimit(inForce(seen).definition)
  const outcome = limit => {
    const {definition, status: {in_use, cooling}} = seen
    const over = in_use + cooling - limit
    if (!limit) return mayRemove() ? "This removes the limit." : "Enter a limit."
    if (definition.observe_only) return "It only observes, so the new limit holds nobody back."
    if (over > 0) return `${count(over)} over: no grants ${untilBelowLimit(over)}; nobody is cut off.`
    return `${count(in_use + cooling)} of ${plural(limit, "permit")} ${in_use + cooling === 1 ? "is" : "are"} taken now.`
  }
  const Body = () => {
    const [limit, setLimit] = useState(shownLimit(inForce(seen).definition))
    return html`<${Limit} value=${limit} required=${!mayRemove()} hint=${mayRemove() && "Empty: no limit"}
        onInput=${e => setLimit(e.target.value && Number(e.target.value))} />
      ${isRateLimit(seen.definition) && html`<p>A limit that you set here counts the permits of all holders.
        ${hasBudgets(seen.definition) && " It leaves the rate, which you can change with “Edit…”."}</p>`}
      <p aria-live="polite">${outcome(limit)}</p><${Declares} of=${seen} />`
  }
  const run = async ({limit}) => {
    const hasCallersLimit = isLeftToCallers(seen) || isRateLimit(seen.definition)
    if (hasCallersLimit) checkCallersOnce(seen, await readAgain(seen), of => inForce(of).definition.limit)
    const {rev} = await save(seen, "PATCH", {limit: limit ? Number(limit) : null})
    // Removing a limit that callers have added keeps the revision too.
    return limit && rev === seen.rev && unchanged(`The limit was ${count(limit)} already.`)
  }
  ask({title: `Resize ${seen.name}`, body: Body, verb: "Resize it", run})
}

/**
 * KeepsNamed says why a form lacks a limit or a rate that the page shows.
 * @param {{of: {named?: {limit?: number, rate?: string}}}} props of is the status
 */
const KeepsNamed = ({of: {named}}) => named && html`
  <p>What requests have named is no part of these settings. It still applies, unless you set ${
    [named.limit && "a limit", named.rate && "a rate"].filter(Boolean).join(" or ")}.</p>`

export function edit(s) {
  const seen = seenIn("semaphores", s)
  const {Form, run} = editorOf(seen)
  ask({
    title: `Edit ${s.name}`,
    body: () => html`<${Declares} of=${seen} /><${KeepsNamed} of=${seen.status} /><${Form} />
      <button type="button" class="link bad" onClick=${() => askToRemove(seen)}>Delete this semaphore…</button>`,
    verb: "Save the settings",
    run,
  })
}

/** @type {(semaphore: any) => boolean} leaves out the semaphores that are plainly more than callers can name. The server checks the rest. */
export const mayUndeclare = ({declared, definition: d}) =>
  declared && !d.slots && !d.share_by && !d.policy && Object.keys(d.budgets ?? {}).every(isListed)

/** @param {any} semaphore */
export function undeclare(semaphore) {
  const seen = seenIn("semaphores", semaphore)
  ask({
    title: `Hand ${seen.name} back to its callers?`,
    body: html`<p>Holders, waiters and the balance stay. If it keeps your limit or your rate for now, the server says so.</p>
      <p>Without a declaration, it disappears when nobody uses it. Requests that name neither a limit nor a rate then fail.</p>`,
    verb: "Undeclare it",
    run: () => save(seen, "POST", {}, {below: "/undeclare"}),
  })
}

export const create = () => createThen(made => go(toSemaphore(made.name)))

/** @param {(made: any) => void} next gets the new semaphore */
export const createThen = next => ask({
  title: "New semaphore",
  body: html`<${Field} name="name" label="Name" required maxlength="200" /><${NewSettings} />`,
  verb: "Make the semaphore",
  run: ({name, ...fields}) => save({list: "semaphores", name}, "PUT", newDefinition(fields)).then(next),
})

export const createTemplate = () => ask({
  title: "New template",
  body: html`<${Field} name="pattern" label="Pattern" hint="* stands for any text: deploy/*" required maxlength="200" /><${NewSettings} />`,
  verb: "Make the template",
  run: ({pattern, ...fields}) => save({list: "templates", name: pattern}, "PUT", newDefinition(fields)),
})

/** @param {any} template an item of the overview's templates */
export function editTemplate(template) {
  const {pattern} = template
  const seen = seenIn("templates", template)
  const {Form, run} = editorOf(seen)
  ask({
    title: `Edit ${pattern}`,
    body: () => html`<p>A change applies to all names that follow this template.</p><${Form} />
      <button type="button" class="link bad" onClick=${() => askToRemoveTemplate(seen)}>Delete this template…</button>`,
    verb: "Save the template",
    run,
  })
}
