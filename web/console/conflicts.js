// Every write that replaces or deletes something goes through save, and carries the revision that the person saw.
// Pause, freeze, revoke, break, refill and top-up do not, so that nothing delays them in an incident.
import {short} from "./decisions.js"
import {api, at} from "./live.js"
import {limitMax, readableRate} from "./rates.js"
import {isList, isRepeated, policyNames, stepsOf} from "./steps.js"
import {writeNames} from "./syntax.js"
import {shorten} from "./ui.js"

/**
 * @typedef {{list: string, name: string} & Record<string, any>} Seen
 * a semaphore, a template or a policy as a dialog shows it, with the name of its list in the API
 */

/** @type {(list: string, item: any) => Seen} */
export const seenIn = (list, item) => ({...item, list, name: item.pattern ?? item.name})

/** @type {(list: string, name: string) => Promise<Seen>} */
export const read = async (list, name) => seenIn(list, await api("GET", at(list, name)))

/** @type {(seen: Seen) => Promise<Seen>} */
export const readAgain = ({list, name}) => read(list, name).catch(failure => {
  throw failure.status === 404 ? new Error(`Somebody has deleted ${name} meanwhile. Nothing was changed.`) : failure
})

/** @type {() => Promise<Seen[]>} reads all templates, each with the totals of its semaphores */
export const readTemplates = async () =>
  (await api("GET", "overview?count=1")).templates.map((/** @type {any} */ item) => seenIn("templates", item))

/**
 * Writes only if the server still has the revision of seen. Without a revision, it only creates.
 * After a conflict, seen has the present state. The dialog then shows that, and the person can confirm again.
 * @param {Seen} seen
 * @param {string} method
 * @param {object} [body]
 * @param {{below?: string, query?: string}} [options] the end of the path, such as /undeclare, and further parameters
 * @returns {Promise<any>}
 */
export async function save(seen, method, body, {below, query = ""} = {}) {
  const {list, name, rev} = seen
  const headers = {
    ...rev ? {"If-Match": `"${rev}"`} : {"If-None-Match": "*"},
    ...method === "PUT" && {"Permitd-Check": "costs"}, // The server then refuses a quota whose counts seems to be missing.
  }
  return api(method, at(list, name, below) + query, body, headers).catch(async error => {
    if (error.kind !== "rev_mismatch") throw error
    if (!rev) throw new Error(`${name} exists already. Choose another name, or cancel and edit it.`)
    throw showConflict(seen, await readAgain(seen))
  })
}

/** @type {(seen: Seen, present: Seen) => Error} updates seen, and returns a conflict that the person can confirm */
function showConflict(seen, present) {
  const refusal = Object.assign(conflict(seen, present), {mayContinue: true})
  Object.assign(seen, {pause: undefined}, present)
  return refusal
}

/**
 * Fails as save does if a field that the person has edited has changed. Callers replace their rate and their limit
 * without a new revision, so save would not notice. It fails only once, or a busy program could block the change.
 * @type {(seen: Seen, present: Seen, fieldOf: (semaphore: any) => unknown) => void}
 */
export function checkCallersOnce(seen, present, fieldOf) {
  if (seen.overridesCallers || fieldOf(seen) === fieldOf(present)) return
  seen.overridesCallers = true
  throw showConflict(seen, present)
}

/** @type {(seen: Seen) => boolean} whether requests define a semaphore, and not an operator or a template */
export const isLeftToCallers = ({status, declared}) => Boolean(status) && !declared && !status.template

/** @type {typeof save} is for a dialog that cannot show the present state, so the person must open it again */
export const saveOnce = (seen, ...request) => save({...seen}, ...request).catch(error => {
  throw Object.assign(error, {mayContinue: false})
})

/** @type {(seen: Seen, present: Seen) => Error & {changes: string[]}} */
export function conflict(seen, present) {
  const isNamed = present.changed_at !== seen.changed_at && present.changed_by && present.changed_by !== "anonymous"
  const isCaller = seen.list === "semaphores" && present.rev === seen.rev
  const message = `${isCaller ? "A caller" : isNamed ? present.changed_by : "Somebody"} has changed ${seen.name} meanwhile.`
  const changes = differences(comparable(seen), comparable(present))
  return Object.assign(new Error(message), {changes: changes.length ? changes : ["The settings are the same again."]})
}

/** @type {(seen: Seen) => object} returns what a person cares about, under the names that a conflict shows */
function comparable({list, definition, declared, status, pause = status?.pause, versions, used_by: users}) {
  if (list === "policies") {
    const sums = versions.map((/** @type {any} */ version) => short(version.sha256))
    const bindings = users.map((/** @type {any} */ {shadow, semaphore, version, step}) => [
      `${shadow ? "shadow" : "binding"} of ${semaphore}${step ? `, step ${step}` : ""}`,
      version ? `pinned to ${short(version)}` : "follows the active version",
    ])
    return {"active version": sums[0], versions: sums.toSorted(), ...Object.fromEntries(bindings)}
  }
  return {
    ...definition,
    limit: definition.limit < limitMax ? definition.limit : undefined,
    policy: comparableBinding(definition.policy),
    shadow: comparableBinding(definition.shadow),
    pause_reason: pause?.reason,
    "paused by": pause?.by,
    declared,
    template: status?.template,
    "named by callers": status?.named,
  }
}

/** @type {(binding?: Record<string, any>) => object | undefined} */
function comparableBinding(binding) {
  const steps = stepsOf(binding).map(step => ({...step, version: short(step.version ?? "")}))
  if (!isList(binding)) return steps[0]
  const byName = stepsOf(binding)
    .map(({name}, i) => [isRepeated(binding, name) ? `${name} (step ${i + 1})` : name, {...steps[i], name: undefined}])
  return {name: policyNames(binding), ...Object.fromEntries(byName)}
}

/** @type {(value: any) => boolean} */
const isObject = value => typeof value === "object" && !Array.isArray(value)

/** @type {(...objects: any[]) => string[]} */
const keysOf = (...objects) => [...new Set(objects.flatMap(object => Object.keys(object ?? {})))]

/** @type {(object: any, key: string) => any} A key may be any word, such as constructor. */
const valueOf = (object, key) => Object.hasOwn(object ?? {}, key) ? object[key] : undefined

/** @type {(before: any, after: any, path?: string) => string[]} lists changes, such as "limit: 3 → 4" */
function differences(before, after, path = "") {
  if (isObject(before) || isObject(after)) {
    const keys = keysOf(before, after)
    if (keys.length === 0) return before && after ? [] : [`${path}: ${after ? "added" : "removed"}`]
    return keys.flatMap(key => differences(valueOf(before, key), valueOf(after, key), path ? `${path}.${key}` : key))
  }
  const [old, next] = [before, after].map(value => Array.isArray(value) ? writeNames(value) : String(value ?? ""))
  if (old !== next && path.endsWith(".rate")) return [`${path}: ${readableRate(old) || "none"} → ${readableRate(next) || "none"}`]
  return old === next ? [] : [`${path}: ${linesOnlyIn(old, next)} → ${linesOnlyIn(next, old)}`]
}

const changeLettersMax = 200

/** @type {(text: string, other: string) => string} keeps the change of a long configuration short */
function linesOnlyIn(text, other) {
  const otherLines = other.split("\n")
  const lines = text.split("\n").filter(line => !otherLines.includes(line))
  return shorten(lines.join(" · "), changeLettersMax) || (text ? "…" : "none")
}

/**
 * Applies to present what a person has changed between shown and edited, so that the changes of others stay.
 * @type {(shown: any, edited: any, present: any) => any}
 */
export function rebase(shown, edited, present) {
  if (differences(shown, edited).length === 0) return present
  if (!isObject(edited) || !isObject(present)) return edited
  const merge = (/** @type {string} */ key) => rebase(valueOf(shown, key), valueOf(edited, key), valueOf(present, key))
  return Object.fromEntries(keysOf(edited, present).map(key => [key, merge(key)]))
}
