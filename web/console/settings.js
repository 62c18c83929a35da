// The form with the settings of a semaphore or a template, and the definition that it stands for.
import {useState} from "preact/hooks"
import {checkCallersOnce, isLeftToCallers, readAgain, rebase, save} from "./conflicts.js"
import {fieldsOf, unchanged} from "./dialog.js"
import {hasBudgets, isRateLimit, limitMax, readableRate} from "./rates.js"
import {integer, readBudgets, readCaps, readNames, writeBudgets, writeCaps, writeNames} from "./syntax.js"
import {Field, html, Name, warning} from "./ui.js"

/** @typedef {import("./dialog.js").Fields} Fields */
/** @typedef {Record<string, any>} Definition as the API has it */

/** @param {object} props */
export const Limit = props => html`<${Field} name="limit" label="Limit" type="number" min="1" max=${limitMax} required ...${props} />`

/** @type {(definition: Definition) => number | ""} */
export const shownLimit = definition => isRateLimit(definition) ? "" : definition.limit

/**
 * Declares warns that a change takes a semaphore from its template or from its callers.
 * @param {{of: {name: string, declared?: boolean, status?: {template?: string}}}} props of may be a template, which has no status
 */
export function Declares({of: {name, declared, status}}) {
  if (declared || !status) return null
  return status.template
    ? html`<p>A change declares the semaphore: changes of the template ${status.template} will not apply to it until it is deleted.</p>`
    : html`<p>Saving a change takes <b><${Name} of=${name} /></b> from its callers. Its limit and its rate then override those in their
      ${" "}requests until you undeclare it, even if you undo the change.</p>`
}

/** Each setting has its name, a label and a hint. Quotas also name the field of the definition that they belong to. */
const generalSettings = [
  ["description", "Description"],
  ["expires_in", "Delete when unused for", "0s: never"],
]
/** @type {Record<string, string[][]>} */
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

/** @type {Record<string, string>} the server's defaults, which decide only whether a group starts closed or a page omits a setting */
export const defaults = {ttl: "30s", ttl_max: "1h", hold_max: "0s", min_hold: "0s", max_waiters: "100000", share_max: "0"}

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

/** @type {(of?: Definition) => Fields} the fields that have budgets */
const budgetTexts = (of = {}) => writeBudgets(of, readableRate)

/**
 * losses says which limits a form ends, although no line of it says so. A tenant with lines of its own inherits nothing from "*".
 * @param {Fields} fields
 * @param {Definition} shown the definition that the form showed at first
 * @returns {string[]}
 */
function losses(fields, shown) {
  let budgets
  try {
    budgets = readBudgets(fields)
  } catch {
    return [] // Saving reports a line that cannot be read.
  }
  if (isRateLimit(shown) && !fields.limit && !fields.slots && !hasBudgets(budgets)) {
    return ["Neither a rate, a quota nor a limit is left, so every request will be granted."]
  }
  const shares = budgets.share_budgets
  return Object.entries(shown.share_budgets ?? {}).flatMap(([tenant, had]) => Object.keys(had)
    .filter(name => shares[tenant] && !shares[tenant][name] && shares["*"]?.[name])
    .map(name => `The budget ${name} will no longer limit ${tenant}. A tenant follows * again only if you remove all its lines.`))
}

/** @param {{of?: Definition}} props */
function Settings({of}) {
  const [lost, setLost] = useState({group: "", texts: /** @type {string[]} */ ([])})
  const budgets = budgetTexts(of)
  const text = (/** @type {string} */ name) => budgets[name] ?? textOf(of, name)
  const isSet = (/** @type {string[]} */ [name]) => text(name) !== "" && text(name) !== defaults[name]
  const isInUse = (/** @type {string} */ group) => settingGroups[group].some(isSet) || group === "Leases" && of && !isRateLimit(of)
  /** @type {(settings: string[][]) => unknown} An input would join the lines of a description. */
  const fields = settings => html`<div class="fields">${settings.map(([name, label, hint, code = name]) => html`
    <${Field} ...${{name, hint}} label=${html`${label} <code>${code}</code>`} lines=${name in budgets || name === "description"}
      defaultValue=${text(name)} />`)}</div>`
  /** @type {(group: string) => (event: any) => void} */
  const check = group => ({target}) => of && target.name in budgets && setLost({group, texts: losses(fieldsOf(target.form), of)})
  return html`<div class="settings">${fields(generalSettings)}
    <${Field} name="observe_only" type="checkbox" label=${html`Only observe <code>observe_only</code>`}
      hint="Grant what the limits would hold back, and count it" defaultChecked=${of?.observe_only} />
    ${Object.entries(settingGroups).map(([group, settings]) => html`
      <details open=${isInUse(group)} onInput=${check(group)}><summary>${group}</summary>${fields(settings)}
        <div aria-live="polite">${group === lost.group && lost.texts.map(warning)}</div></details>`)}</div>`
}

/** @type {(fields: Fields, shown?: Definition) => [string, string][]} the fields that somebody has edited */
function editedFields(fields, shown) {
  /** @type {Record<string, string | undefined>} */
  const texts = {...budgetTexts(shown), limit: shown && String(shownLimit(shown))}
  // A form leaves out a checkbox that is not checked.
  const all = {observe_only: "", ...fields}
  return Object.entries(all).filter(([name, text]) => text !== (texts[name] ?? textOf(shown, name)))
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

/** @type {typeof rebase} JSON drops the settings that either side has removed. */
const rebased = (...definitions) => JSON.parse(JSON.stringify(rebase(...definitions)))

/**
 * definitionOf returns what a form makes of the definition that it has shown. Only the edited fields and budgets change,
 * and a field that was emptied gets its default.
 * @param {Fields} fields
 * @param {Definition} [shown]
 */
function definitionOf(fields, shown) {
  /** @type {Definition} */
  let edited = {...shown}
  for (const [name, text] of editedFields(fields, shown)) {
    if (name in budgetTexts()) edited = rebased(readBudgets(budgetTexts(shown)), readBudgets(fields), edited)
    else edited[name] = text === "" ? undefined : (formats[name]?.read ?? String)(text)
  }
  if (shown) inheritBudgets(edited.share_budgets ?? {}, shown.share_budgets ?? {})
  return edited
}

/** @type {(edited: Definition, before: Definition) => Definition} lets the limit follow the slots, unless somebody has typed it */
const withoutImpliedLimit = (edited, before) => edited.slots && edited.limit === before.limit ? {...edited, limit: undefined} : edited

/** @type {(of: {definition: Definition}) => string} the only field of a semaphore's form that callers can change */
const ratesField = ({definition}) => budgetTexts(definition).budgets

/**
 * saveEdits saves the edits on top of the rate and the limit that callers name now. If the person has edited the rates
 * too, it asks once, and then saves those of the form. Callers change them without a new revision, so the PUT's condition
 * would not notice. A rate that callers name between the read and the PUT is ignored, like one that they name just after it.
 * @param {import("./conflicts.js").Seen} seen
 * @param {Definition} edited
 */
async function saveEdits(seen, edited) {
  const before = seen.definition
  const present = isLeftToCallers(seen) ? await readAgain(seen) : seen
  const ownsRates = seen.overridesCallers || ratesField({definition: edited}) !== ratesField({definition: before})
  if (ownsRates) checkCallersOnce(seen, present, ratesField)
  const base = ownsRates ? {...present.definition, budgets: before.budgets} : present.definition
  return save(seen, "PUT", withoutImpliedLimit(rebased(before, edited, base), base))
}

/**
 * editorOf returns the form of a semaphore or a template, and the function that saves it. After a conflict, the form
 * shows the colleague's definition with the person's edits, so what it shows is what it saves.
 * @param {import("./conflicts.js").Seen} seen
 */
export function editorOf(seen) {
  let shown = seen.definition
  const Form = () => html`<div key=${shown}>
    ${seen.list === "templates" && html`<${Limit} defaultValue=${shownLimit(shown)} required=${false} hint="With budgets it may be empty" />`}
    <${Settings} of=${shown} /></div>`
  const run = async (/** @type {Fields} */ fields) => {
    const didNothing = unchanged(`${seen.name} has these settings already.`)
    // An untouched form sends nothing, since even an equal definition takes a semaphore out of its template.
    if (shown === seen.definition && editedFields(fields, shown).length === 0) return didNothing
    const before = seen.definition
    const edited = definitionOf(fields, shown)
    const {rev} = await saveEdits(seen, edited).catch(error => {
      if (error.changes) shown = rebased(before, edited, seen.definition)
      throw error
    })
    return rev === seen.rev && didNothing
  }
  return {Form, run}
}

export const NewSettings = () => html`<div class="fields">
    <${Limit} required=${false} hint="Permits held at once. Empty: 1, or no limit if there is a rate" />
    <${Field} name="rate" label="Rate" hint="Grants over time, such as 5/s, 100/1h,burst=10 or 5/s;1000/day. Empty: no rate" /></div>
  <details><summary>More settings</summary><${Settings} /></details>`

/**
 * newDefinition reads the fields of NewSettings. What nothing else limits is a lock.
 * @param {Fields} fields
 */
export function newDefinition({rate, ...fields}) {
  const d = definitionOf({...fields, budgets: `${rate}\n${fields.budgets}`.trim()})
  return d.limit || d.slots || hasBudgets(d) ? d : {...d, limit: 1}
}
