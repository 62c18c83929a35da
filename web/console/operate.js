// What operators do to semaphores and leases. Each dialog says what will happen, in the words of who it happens to.
import {useState} from "preact/hooks"
import {rebase, save, seenIn} from "./conflicts.js"
import {api, at, heldSince, now} from "./live.js"
import {isRateLimit, limitMax} from "./rates.js"
import {askToRemove, askToRemoveTemplate} from "./removal.js"
import {toSemaphore} from "./route.js"
import {amount, integer, isListed, readBudgets, readCaps, readNames, writeBudgets, writeCaps, writeNames} from "./syntax.js"
import {ask, count, Field, html, Name, plural, span, Until, warning} from "./ui.js"

const path = (name, below) => at("semaphores", name, below)

/**
 * Holds says who has a lease, with all its semaphores: ending it takes the permits of each.
 * @param {{lease: any}} props
 */
function Holds({lease}) {
  const permits = lease.permits.map((/** @type {any} */ p) => `${plural(p.weight, "permit")} of ${p.semaphore}`)
  return html`<b><${Name} of=${lease.holder} /></b>
    ${` has held ${new Intl.ListFormat("en").format(permits)} for ${span(now.value - heldSince(lease))}, from ${lease.address}.`}`
}

/**
 * AfterRevoke says when a holder learns of a revoke, and when its permits are free.
 * @param {{lease: any}} props
 */
function AfterRevoke({lease}) {
  if (lease.uncollected) return html`<p>It polls, and has not collected this lease yet. So nobody has to stop, and the permits are free immediately.</p>`
  if (lease.kept) return html`<p>It is told to stop. The permits are free when it has released them, or when its TTL ends.</p>`
  const end = lease.ends_in_ms === undefined ? "after the semaphore's TTL" : html`in <${Until} at=${lease.told + lease.ends_in_ms} />`
  return html`<p>No connection keeps this lease, so the holder learns of a revoke only when it renews. The permits are free ${end} at the latest.
    ${" "}If you know that the holder is gone, break the lease.</p>`
}

/**
 * revokeLease is the safe way to end a lease, and offers the immediate one.
 * @param {any} lease
 * @param {string} name of the semaphore
 */
export const revokeLease = (lease, name) => ask({
  title: "Revoke this lease?",
  body: html`<p><${Holds} lease=${lease} /></p><${AfterRevoke} lease=${lease} />
    <${Field} name="reason" label="Reason" hint="For the holder and the events." required maxlength="200" />
    ${!lease.uncollected && html`<button type="button" class="link bad" onClick=${e => breakLease(lease, name, e.target.form.reason.value)}>
      Break it at once instead…</button>`}`,
  verb: "Revoke the lease",
  run: ({reason}) => api("POST", path(name, `/leases/${lease.id}/revoke`), {reason}),
})

/**
 * Detaches warns that a change takes a semaphore out of its template.
 * @param {{template?: string}} props
 */
export const Detaches = ({template}) => template && html`<p>A change declares the semaphore: changes of the template ${template} will not apply to it until it is deleted.</p>`

/**
 * toggleSlot disables a named slot, or enables it again.
 * @param {any} semaphore
 * @param {string} slot
 */
export function toggleSlot(semaphore, slot) {
  const seen = seenIn("semaphores", semaphore)
  const enables = seen.definition.disabled_slots?.includes(slot)
  const [verb, outcome] = enables ? ["Enable", "It can be granted again at once."]
    : ["Disable", "It is not granted again. A holder keeps it until the lease ends."]
  ask({
    title: `${verb} ${slot}?`, body: html`<p>${outcome}</p><${Detaches} template=${seen.status.template} />`, verb: `${verb} the slot`,
    run: () => {
      const others = seen.definition.disabled_slots?.filter(other => other !== slot) ?? []
      return save(seen, "PATCH", {disabled_slots: enables ? others : [...others, slot]})
    },
  })
}

/** @param {any} semaphore */
export const refill = ({name, definition, status}) => ask({
  title: `Refill ${name}?`,
  body: html`<p>The budgets are full at once, and their debt is cancelled. A provider's own quota is not: callers may exceed it.</p>
    ${status.emptied && html`<p>Data was lost, so each quota keeps as spent what the surviving data shows.</p>`}
    <${Field} name="budget" label="Only the budget" hint="Empty: all of them" />
    ${definition.share_budgets && html`<${Field} name="share" label="Only of the tenant" hint="Empty: the common budgets, and those of all tenants" />`}`,
  verb: "Refill the budgets",
  run: fields => api("POST", path(name, "/refill"), fields),
})

/** @param {Error & {status?: number}} error of a top-up, which may have been applied unless the server has refused it */
function warnOfRepetition(error) {
  if (error.status && error.status < 500) throw error
  throw new Error("The server did not confirm the top-up, but may have applied it. " +
    "Send it again from this dialog, unchanged, and it counts only once.", {cause: error})
}

/** @param {any} semaphore */
export function topUp({name, definition: {budgets = {}, share_budgets: own}}) {
  const names = new Set([budgets, ...Object.values(own ?? {})].flatMap(Object.keys))
  const shareHint = Object.keys(budgets).length ? "Empty: the common budget" : undefined
  // crypto.randomUUID is missing over plain HTTP.
  const dialogKey = crypto.getRandomValues(new Uint32Array(4)).join("-")
  ask({
    title: `Top up a budget of ${name}?`,
    body: html`<p>A quota is that much higher until its period ends. A rate holds no more than its burst.</p>
      <label class="field"><span>Budget</span><select name="budget">${[...names].map(budget => html`<option value=${budget}>${budget}</option>`)}</select></label>
      <${Field} name="amount" label="Amount" hint="Such as 50k. A negative number takes a quota's top-up back." required />
      ${own && html`<${Field} name="share" label="Of the tenant" hint=${shareHint} required=${!shareHint} />`}
      <${Field} name="reason" label="Reason" hint="For the events." maxlength="200" />
      <${Field} name="key" label="Idempotency key"
        hint="Optional, such as an invoice's number. For seven days, the same top-up with this key adds nothing." />`,
    verb: "Add the amount",
    run: async (/** @type {Record<string, string>} */ {budget, share, amount: text, reason, key}) => {
      const answer = await api("POST", path(name, "/topup"), {
        budget,
        share: share || undefined,
        amount: text.startsWith("-") ? -amount(text.slice(1)) : amount(text),
        reason,
        key: key || dialogKey,
      }).catch(warnOfRepetition)
      if (!answer.repeated) return answer
      ask({title: "Already topped up", body: html`<p>This top-up was applied before, so nothing more was added.</p>`})
    },
  })
}

export const breakLease = (lease, name, typedReason = "") => ask({
  title: "Break this lease?",
  body: html`<p><${Holds} lease=${lease} /></p>
    <p>The next in the queue gets the permits at once. If the holder still works, the limit is exceeded.</p>
    <${Field} name="reason" label="Reason" hint="For the holder and the events." required maxlength="200"
      defaultValue=${typedReason} />`,
  verb: "Break the lease", danger: true,
  run: ({reason}) => api("DELETE", `${path(name, "/leases/" + lease.id)}&reason=${encodeURIComponent(reason)}`),
})

export function pause(semaphore) {
  const {name, definition: {paused}, status: {waiting}} = semaphore
  const seen = seenIn("semaphores", semaphore)
  const after = paused ? `${plural(waiting, "request waits", "requests wait")}; they are served in their order.`
    : "Nothing more is granted. Those who hold permits keep them, and the queue stays as it is."
  const verb = paused ? "Resume grants" : "Pause grants"
  const body = html`<p>${after}</p>
    ${!paused && html`<${Field} name="pause_reason" label="Reason" hint="Shown to whoever asks why a request waits." maxlength="200" />`}`
  const run = fields => paused ? save(seen, "PATCH", {paused: false})
    : api("PATCH", path(name), {paused: true, pause_reason: fields.pause_reason || undefined})
  ask({title: `${verb} of ${name}?`, body, verb, run})
}

const Limit = props => html`<${Field} name="limit" label="Limit" type="number" min="1" max="1000000" required ...${props} />`

/** @type {(definition: any) => number | ""} */
const shownLimit = definition => isRateLimit(definition) ? "" : definition.limit

export function resize(semaphore) {
  const seen = seenIn("semaphores", semaphore)
  const outcome = limit => {
    const {definition, status: {in_use, cooling, waiting}} = seen
    const over = in_use + cooling - limit
    const more = limit - definition.limit
    if (isRateLimit(definition)) return "This adds a limit on the permits held at once, and leaves the rate. To change the rate, use “Edit…”."
    if (!limit) return "A limit is 1 to 1,000,000."
    if (definition.observe_only) return "It only observes, so the new limit holds nobody back."
    if (over > 0) return `${count(over)} over: no grants until ${count(over)} come back; nobody is cut off.`
    return more > 0 && waiting ? `${plural(more, "permit")} more for those who wait, at once.` : `${count(-over)} of ${count(limit)} will be free.`
  }
  const Body = () => {
    const [limit, setLimit] = useState(shownLimit(seen.definition))
    return html`<${Limit} value=${limit} onInput=${e => setLimit(e.target.valueAsNumber || "")} /><p aria-live="polite">${outcome(limit)}</p>
      <${Detaches} template=${seen.status.template} />`
  }
  ask({title: `Resize ${seen.name}`, body: Body, verb: "Resize it", run: ({limit}) => save(seen, "PATCH", {limit: Number(limit)})})
}

/** Each setting has its name, a label and a hint. Quotas also name the field of the definition that they belong to. */
const generalSettings = [
  ["description", "Description"],
  ["expires_in", "Delete when unused for", "0s: never"],
]
const settingGroups = {
  Leases: [
    ["ttl", "Time to live", "How long a lease lives without being renewed"],
    ["ttl_max", "Longest time to live", "The most that a request may ask for"],
    ["hold_max", "Longest hold", "Older leases are not renewed; 0s: no maximum"],
    ["min_hold", "Time between grants", "A permit is not granted again earlier than this"],
  ],
  Queue: [["max_waiters", "Longest queue", "Further requests are refused at once"]],
  Rates: [
    ["budgets", "Rates", "One on each line, as for --budget: requests=500/1m,burst=20"],
    ["quotas", "Quotas", "As for --quota: daily=5M/day,zone=Asia/Tokyo", "budgets"],
    ["backoff_max", "Longest backoff", "The most that a release may ask for"],
  ],
  Tenants: [
    ["share_by", "Tell tenants apart by", "user, or the attribute that names the tenant"],
    ["share_max", "Permits per tenant", "The most that one tenant may hold; 0: no cap"],
    ["share_overrides", "Other caps", 'For some tenants: acme=25, "Beta, Inc."=5'],
    ["share_budgets", "Rates per tenant", "As for --share-budget, with * for each other tenant: *:tokens=200k/1m"],
    ["share_quotas", "Quotas per tenant", "As for --share-quota: acme:daily=5M/day", "share_budgets"],
  ],
  Slots: [
    ["slots", "Slot names", "Such as a,b,c; their number is the limit"],
    ["disabled_slots", "Disabled slots", "Names or numbers that are not granted"],
  ],
}

/** @type {Record<string, string>} the server's defaults, which decide only whether a group starts closed */
const defaults = {ttl: "30s", ttl_max: "1h", hold_max: "0s", min_hold: "0s", max_waiters: "100000", share_max: "0"}

/** @type {Record<string, {write?: (value: any) => string, read: (text: string) => unknown}>} the settings that are not plain text */
const formats = {
  limit: {read: integer}, max_waiters: {read: integer}, share_max: {read: integer},
  observe_only: {write: on => on ? "on" : "", read: Boolean},
  slots: {write: writeNames, read: readNames},
  disabled_slots: {write: writeNames, read: readNames},
  share_overrides: {write: writeCaps, read: readCaps},
}

/** @type {(of: any, name: string) => string} */
const textOf = (of, name) => of?.[name] === undefined ? "" : (formats[name]?.write ?? String)(of[name])

/**
 * lostBudgets warns of each tenant that a form takes a budget from, although "*" has it. A tenant with lines of its own inherits nothing.
 * @param {HTMLFormElement} form
 * @param {Record<string, object>} before the tenants' budgets that the form showed at first
 * @returns {string[]}
 */
function lostBudgets(form, before = {}) {
  let shares
  try {
    shares = readBudgets(Object.fromEntries(new FormData(form))).share_budgets
  } catch {
    return [] // Saving reports a line that cannot be read.
  }
  return Object.entries(before).flatMap(([tenant, had]) => Object.keys(had)
    .filter(name => shares[tenant] && !shares[tenant][name] && shares["*"]?.[name])
    .map(name => `The budget ${name} will no longer limit ${tenant}. A tenant follows * again only if you remove all its lines.`))
}

function Settings({of}) {
  const [lost, setLost] = useState([])
  const budgets = writeBudgets(of ?? {})
  const text = name => budgets[name] ?? textOf(of, name)
  const isSet = ([name]) => text(name) !== "" && text(name) !== defaults[name]
  const isInUse = group => settingGroups[group].some(isSet) || group === "Leases" && of && !isRateLimit(of)
  const fields = settings => html`<div class="fields">${settings.map(([name, label, hint, code = name]) => html`
    <${Field} ...${{name, hint}} label=${html`${label} <code>${code}</code>`} lines=${name in budgets}
      defaultValue=${text(name)} />`)}</div>`
  const check = event => event.target.name in budgets && setLost(lostBudgets(event.target.form, of?.share_budgets))
  return html`<div class="settings" onInput=${check}>${fields(generalSettings)}
    <${Field} name="observe_only" type="checkbox" label=${html`Only observe <code>observe_only</code>`}
      hint="Grant what the limits would hold back, and count it" defaultChecked=${of?.observe_only} />
    ${Object.entries(settingGroups).map(([group, settings]) => html`
      <details open=${isInUse(group)}><summary>${group}</summary>${fields(settings)}
        ${group === "Tenants" && html`<div aria-live="polite">${lost.map(warning)}</div>`}</details>`)}</div>`
}

/** @type {(fields: Record<string, string>, before?: any) => [string, string][]} the fields that somebody has edited */
function editedFields(fields, before) {
  const shown = {...writeBudgets(before ?? {}), limit: before && String(shownLimit(before))}
  // A form leaves out a checkbox that is not checked.
  const all = {observe_only: "", ...fields}
  return Object.entries(all).filter(([name, text]) => text !== (shown[name] ?? textOf(before, name)))
}

/**
 * inheritBudgets completes a tenant's first entry as a PATCH does, so that a new line changes only the budget that it names.
 * @param {Record<string, Record<string, any>>} shares the tenants' budgets of the form
 * @param {Record<string, unknown>} before those that the form showed at first
 */
function inheritBudgets(shares, before) {
  for (const [tenant, own] of Object.entries(shares)) {
    if (Object.hasOwn(before, tenant) || Object.keys(own).length === 0) continue
    for (const [name, common] of Object.entries(shares["*"] ?? {})) {
      own[name] = own[name] ? {counts: common.counts, zone: own[name].quota && common.zone, ...own[name]} : common
    }
  }
}

// definition is what a form makes of the one before. A field that was emptied gets its default.
// After a conflict, present is later than the definition that the form has shown, and gets only the edits.
function definition(fields, before, present) {
  const edited = {...before}
  const budgets = writeBudgets(edited)
  for (const [name, text] of editedFields(fields, before)) {
    if (name in budgets) Object.assign(edited, readBudgets(fields))
    else edited[name] = text === "" ? undefined : (formats[name]?.read ?? String)(text)
  }
  if (before) inheritBudgets(edited.share_budgets ?? {}, before.share_budgets ?? {})
  const d = present ? rebase(before, edited, present) : edited
  const isLimitImplied = d.slots || fields.limit === "" && d.limit === limitMax
  return isLimitImplied ? {...d, limit: undefined} : d
}

// saveEdit sends nothing for an untouched form, since even an equal definition takes a semaphore out of its template.
const saveEdit = (seen, fields, shown) =>
  editedFields(fields, shown).length > 0 && save(seen, "PUT", definition(fields, shown, seen.definition))

/**
 * TakesFromCallers warns that an edit declares a semaphore which neither an operator nor a template defines.
 * @param {{of: {name: string, declared: boolean, status: {template?: string}}}} props
 */
const TakesFromCallers = ({of: {name, declared, status}}) => !declared && !status.template && html`
  <p>Saving a change takes <b><${Name} of=${name} /></b> from its callers. Its limit and its rate then override those in their requests.</p>`

/**
 * KeepsNamed says why a form lacks a limit or a rate that the page shows.
 * @param {{of: {named?: {limit?: number, rate?: string}}}} props of is the status
 */
const KeepsNamed = ({of: {named}}) => named && html`
  <p>What requests have named is no part of these settings. It still applies, unless you set ${
    [named.limit && "a limit", named.rate && "a rate"].filter(Boolean).join(" or ")}.</p>`

export function edit(s) {
  const seen = seenIn("semaphores", s)
  ask({
    title: `Edit ${s.name}`,
    body: html`<${TakesFromCallers} of=${s} /><${Detaches} template=${s.status.template} /><${KeepsNamed} of=${s.status} />
      <${Settings} of=${s.definition} />
      <button type="button" class="link bad" onClick=${() => askToRemove(seen)}>Delete this semaphore…</button>`,
    verb: "Save the settings",
    run: fields => saveEdit(seen, fields, s.definition),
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
    body: html`<p>The limit and the rate that its callers name apply again. Holders, waiters and the balance stay.</p>
      <p>While anybody holds or waits, no request raises the limit or removes the rate. If you have lowered the limit or added a rate, undo that first.</p>
      <p>Without a declaration, it disappears after an hour without use. Requests that name neither a limit nor a rate then fail.</p>`,
    verb: "Undeclare it",
    run: () => save(seen, "POST", {}, {below: "/undeclare"}),
  })
}

const NewSettings = () => html`<div class="fields">
    <${Limit} required=${false} hint="Permits held at once. Empty: 1, or no limit if there is a rate" />
    <${Field} name="rate" label="Rate" hint="Grants over time, such as 5/s, 100/1h,burst=10 or 5/s;1000/day. Empty: no rate" /></div>
  <details><summary>More settings</summary><${Settings} /></details>`

/**
 * newDefinition reads the fields of NewSettings. What nothing else limits is a lock.
 * @param {Record<string, string>} fields
 */
function newDefinition({rate, ...fields}) {
  const d = definition({...fields, budgets: `${rate}\n${fields.budgets}`.trim()})
  const isLimited = d.limit || d.slots || Object.keys({...d.budgets, ...d.share_budgets}).length > 0
  return isLimited ? d : {...d, limit: 1}
}

export const create = () => createThen(made => location.hash = toSemaphore(made.name))

/** @param {(made: any) => void} next gets the new semaphore */
export const createThen = next => ask({
  title: "New semaphore",
  body: html`<${Field} name="name" label="Name" required maxlength="200" /><${NewSettings} />`,
  verb: "Make the semaphore",
  run: async ({name, ...fields}) => {
    const made = await save({list: "semaphores", name}, "PUT", newDefinition(fields))
    next(made)
    return made
  },
})

export const createTemplate = () => ask({
  title: "New template",
  body: html`<${Field} name="pattern" label="Pattern" hint="* stands for any text: deploy/*" required maxlength="200" /><${NewSettings} />`,
  verb: "Make the template",
  run: ({pattern, ...fields}) => save({list: "templates", name: pattern}, "PUT", newDefinition(fields)),
})

/** @param {any} template an item of the overview's templates */
export function editTemplate(template) {
  const {pattern, definition: shown, semaphores} = template
  const seen = seenIn("templates", template)
  ask({
    title: `Edit ${pattern}`,
    body: html`<p>A change applies to ${plural(semaphores, "semaphore")} at once.</p>
      <${Limit} defaultValue=${shownLimit(shown)} required=${false} hint="With budgets it may be empty" /><${Settings} of=${shown} />
      <button type="button" class="link bad" onClick=${() => askToRemoveTemplate(seen)}>Delete this template…</button>`,
    verb: "Save the template",
    run: fields => saveEdit(seen, fields, shown),
  })
}
