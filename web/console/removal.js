// The dialogs that delete a semaphore or a template. Each reads who uses it now, and says what they will lose.
import {read, readTemplates, save, saveOnce} from "./conflicts.js"
import {askAfter} from "./dialog.js"
import {inForce, lowestBudget} from "./limits.js"
import {api, at} from "./live.js"
import {go, link} from "./route.js"
import {count, Field, html, plural, warning} from "./ui.js"

/** @typedef {import("./conflicts.js").Seen} Seen */

/** @type {(pattern: string, name: string) => boolean} */
export function matches(pattern, name) {
  const [first, ...parts] = pattern.split("*")
  const last = parts.pop()
  if (last === undefined) return pattern === name
  let end = first.length
  for (const part of parts) {
    const start = name.indexOf(part, end)
    if (start < 0) return false
    end = start + part.length
  }
  return name.startsWith(first) && name.slice(end).endsWith(last)
}

/** @type {(semaphore: any) => Promise<string>} says what is spent of the budgets, or nothing if all are full */
async function describeSpending(semaphore) {
  const lowest = lowestBudget(inForce(semaphore))
  if (lowest?.balance < lowest?.burst) return `${lowest.name} has ${count(lowest.balance)} of ${count(lowest.burst)} left`
  if (!semaphore.definition.share_budgets) return ""
  const {total} = await api("GET", at("semaphores", semaphore.name, "/balances") + "&sort=left&count=1")
  return total ? `${plural(total, "tenant has", "tenants have")} spent part of a budget` : ""
}

/** @type {(spending: string, when?: string) => unknown} */
const warnOfSpending = (spending, when = "") => spending &&
  warning(`A rate or a quota is in use: ${spending}. What was spent is forgotten${when}.`)

const waitersFail = "Waiting requests fail, unless they can take another name instead."

const TypeName = () => html`<${Field} name="typed" label="Type its name to delete it anyway" required />`

/** @type {(fields: {typed?: string}, name: string) => void} fails if the form has TypeName, and another name was typed */
function checkTypedName({typed}, name) {
  if (typed !== undefined && typed !== name) throw new Error(`That is not its name. It is ${name}`)
}

/** @type {(name: string) => Promise<{body: unknown, breaks: boolean}>} says what deleting a semaphore would do now */
async function describeRemoval(name) {
  const [present, templates] = await Promise.all([read("semaphores", name), readTemplates()])
  const {leases, waiting, balances} = present.status
  const hasTemplate = templates.some(template => matches(template.name, name))
  const followsAgain = present.declared && hasTemplate
  const breaks = !followsAgain && leases + waiting > 0
  const spending = followsAgain ? "" : await describeSpending(present)
  const needsName = breaks || Boolean(spending)
  const idle = balances || present.definition.share_budgets
    ? "Nobody holds a permit or waits, and its budgets are full right now. Callers may still use its rates or quotas."
    : "Nobody uses it."
  const outcome = followsAgain
    ? html`<p>Its own settings are deleted, and it follows its template. Holders keep their leases.
      ${" "}A balance stays only if the template has a budget of the same name.</p>`
    : html`
      ${breaks && warning(`It has ${plural(leases, "lease")} and ${plural(waiting, "waiting request")}. ` +
        `Deleting it breaks its leases. ${waitersFail}`)}
      ${warnOfSpending(spending)}
      ${!needsName && html`<p>${idle}</p>`}
      <p>${hasTemplate ? "The next request creates it again from its template."
        : "Requests then fail, unless they name a limit or a rate, which creates it again."}</p>`
  const body = html`${outcome}
    ${present.definition.paused && warning("It is paused. A pause of its own ends with it.")}
    ${needsName && html`<${TypeName} />`}`
  return {body, breaks}
}

/** Asks before it deletes the semaphore that a form has shown. */
export const askToRemove = askAfter(async (/** @type {Seen} */ seen) => {
  const {name} = seen
  let removal = await describeRemoval(name)
  return {
    title: `Delete ${name}?`,
    body: () => removal.body,
    verb: "Delete the semaphore",
    danger: true,
    run: async fields => {
      checkTypedName(fields, name)
      await saveOnce(seen, "DELETE", undefined, {query: removal.breaks ? "&break=true" : ""}).catch(async error => {
        if (error.kind !== "semaphore_in_use") throw error
        removal = await describeRemoval(name)
        throw new Error("A caller has taken a permit meanwhile. Nothing was deleted.")
      })
      go(link(""))
    },
  }
})

/** @type {(template: Seen) => Promise<string>} is describeSpending for the semaphores of a template */
async function describeTemplatesSpending({name, definition}) {
  // The list also has the rates that callers have added, and the declared semaphores that match.
  const {total} = await api("GET", at("templates", name, "/balances") + "&sort=left&count=1")
  if (total) return `${plural(total, "matching name has", "matching names have")} spent part of a budget`
  return definition.share_budgets ? "its tenants may have spent part of their budgets" : "" // No list has them all.
}

/** Asks before it deletes the template that a form has shown. */
export const askToRemoveTemplate = askAfter(async (/** @type {Seen} */ inForm) => {
  const seen = {...inForm} // A conflict here must not let the form below save over the colleague's change.
  const [templates, spending] = await Promise.all([readTemplates(), describeTemplatesSpending(seen)])
  const {waiting = 0} = templates.find(template => template.name === seen.name) ?? seen
  const hasWider = templates.some(template => template.name !== seen.name && matches(template.name, seen.name))
  return {
    title: `Delete ${seen.name}?`,
    body: () => html`
      ${warning(hasWider ? "Its names then follow a wider template, which has its own limits."
        : "New requests fail, even for a busy name, unless they name a limit or a rate, or another template matches.")}
      ${warnOfSpending(spending, hasWider ? ", unless the wider template has a budget of the same name" : " once a name is idle")}
      ${!hasWider && html`<p>For present holders and waiters, names keep their settings and balances until they are idle,
        ${" "}or <a href="docs/stepping-in#after-a-template" target="_blank">go back to their callers</a>.</p>`}
      ${seen.definition.paused && [
        warning("It is frozen, and deleting it ends the freeze. Declared semaphores stay paused until you resume each."),
        warning(`It has ${plural(waiting, "waiting request")}. ${waitersFail} ` +
          "So do new requests for a name that still has holders. Neither applies where another template matches."),
      ]}
      <p>Holders keep their leases. Declared semaphores keep their settings and balances.</p>
      ${spending && html`<${TypeName} />`}`,
    verb: "Delete the template",
    danger: true,
    run: async fields => {
      checkTypedName(fields, seen.name)
      await save(seen, "DELETE")
      go(link(""))
    },
  }
})
