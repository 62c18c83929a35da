// What limits a semaphore, in the words and the marks that several pages use.
import {hasBudgets, isRateLimit, readableRate, refills} from "./rates.js"
import {addRates, isListed} from "./syntax.js"
import {Table} from "./table.js"
import {clock, compact, count, html, Name, plural, span, sum} from "./ui.js"

/** @typedef {{name: string, rev: number, definition: Record<string, any>, status: Record<string, any>}} Semaphore as the API has it */
/** @typedef {{title: string, class?: string, width?: number, unseen?: boolean, cell: (item: any) => unknown}} Column of a Table */

/**
 * inForce returns a copy of a semaphore whose definition also has the limit and the rates that requests have added.
 * It is only for display. A form must get the original, or saving it would turn a caller's value into the operator's.
 * @template {Semaphore} S
 * @param {S} semaphore
 * @returns {S}
 */
export function inForce(semaphore) {
  const {limit, rate} = semaphore.status.named ?? {}
  const definition = {...semaphore.definition}
  if (limit) definition.limit = limit
  if (rate) {
    definition.budgets = {...definition.budgets}
    const taken = [definition.budgets, ...Object.values(definition.share_budgets ?? {})].flatMap(Object.keys)
    addRates(definition.budgets, rate, taken)
  }
  return {...semaphore, definition}
}

/** @type {(definition: Semaphore["definition"]) => any[]} the budgets of a rate or a list of rates, as --rate sets them */
const listedRates = ({budgets = {}}) => Object.entries(budgets)
  .filter(([name, b]) => isListed(name) && b.rate && (b.counts ?? name) === "requests").map(([, b]) => b)

/** @type {(definition: Semaphore["definition"], show?: (amount: number) => string) => string} such as 10/s; 1,000/24h */
export const ratesText = (definition, show) => listedRates(definition).map(b => refills(b, show)).join("; ")

/** @type {(status: Semaphore["status"]) => string} what requests have added to the definition */
export const namedText = ({named: {limit, rate} = {}}) =>
  [limit && `the limit ${count(limit)}`, rate && `the rate ${readableRate(rate)}`].filter(Boolean).join(" and ")

/** @type {(status: Semaphore["status"]) => string} the use of an added limit, unless all holders count against it */
export const addedLimitUse = ({in_use, named: {limit, uncounted} = {}}) =>
  uncounted ? `${count(in_use - uncounted)} of ${count(limit)}, and ${count(uncounted)} without a limit` : ""

/**
 * refillOf names what a request waits for while a budget is short. The budget of a plain rate is called requests, a name that its user never chose.
 * @param {string} budget
 * @param {string} [tenant] whose own budget it is
 */
export function refillOf(budget, tenant) {
  const whose = tenant ? ` of the tenant ${tenant}` : ""
  return isListed(budget) ? `the rate limit${whose}` : `the budget ${budget}${whose} to refill`
}

/**
 * whyWaiting says why the first request waits although permits are free.
 * @param {Semaphore} semaphore
 * @returns {string}
 */
export function whyWaiting({status: {blocked, blocked_at: other, short_ms: short, awaits_save: awaitsSave}}) {
  switch (blocked?.cause) {
    case "budget": return `The first waits for ${refillOf(blocked.budget, blocked.share)}.${short >= 1000 ? ` That takes about ${span(short)}.` : ""}`
    case "share": return `The tenant ${blocked.share ?? "without a name"} is at its cap of ${count(blocked.share_max)}.`
    case "reserved": return "The free permits are reserved for an older request."
    case "other_semaphore": return `The first also needs ${other ?? "another semaphore"}, and waits for that.`
    case "revoking": return "The first waits for the holders that it supersedes to stop."
    case "recovering":
      return awaitsSave ? "Quotas wait until Redis has saved a snapshot." : "Those who waited before the leader changed come first."
    case "permits": return "The first in the queue needs more."
    default: return ""
  }
}

/**
 * Bar is filled as far as a budget is used up, as the marks of permits are.
 * @param {{left: number}} props left is 1 for a full budget, and negative in debt
 */
export const Bar = ({left}) => html`<svg class="strip" aria-hidden="true" width="80" height="6">
  <path class="free" d="M.5 .5h79v5h-79z" />
  <path class="held" d="M0 0h${Math.round(80 * Math.min(1, Math.max(0, 1 - left)))}v6H0z" /></svg>`

/** @type {(budget: any) => number} what a budget of a definition holds when it is full */
export const capacityOf = ({burst, quota, rate}) => burst ?? quota ?? Number.parseInt(rate)

/**
 * limitOf says what limits a semaphore: its permits, or without a limit of those its first budget.
 * @param {Semaphore["definition"]} definition
 * @returns {string}
 */
export function limitOf(definition) {
  if (!isRateLimit(definition)) return count(definition.limit)
  if (!hasBudgets(definition)) return "none"
  const [first, ...others] = Object.entries(definition.budgets ?? definition.share_budgets["*"] ?? {})
  if (!first) return "budgets per tenant"
  if (listedRates(definition).length === 1 + others.length) return `requests ${ratesText(definition)}`
  return `${first[0]} ${refills(first[1])}${others.length ? ", …" : ""}${definition.budgets ? "" : " per tenant"}`
}

/** @type {(definition: Semaphore["definition"]) => string} the rate of requests, unless there is none or limitOf shows it */
export const rateBesideLimit = d => isRateLimit(d) ? "" : ratesText(d)

/** @type {(definition: Semaphore["definition"]) => object} */
export const limitFacts = d => ({
  Limit: limitOf(d),
  Rate: rateBesideLimit(d),
  Burst: listedRates(d).map(b => count(capacityOf(b))).join("; "),
})

/** @type {(definition: Semaphore["definition"]) => boolean} whether it has a common budget that limitFacts may omit */
export const hasOtherBudgets = d => Object.keys(d.budgets ?? {}).length > listedRates(d).length

/** @type {(semaphore: Semaphore) => any[]} the common budgets, each with its balance */
export const budgetsOf = ({definition: {budgets = {}}, status}) => Object.entries(budgets).map(([name, b]) => ({
  ...b, name, balance: status.balances?.[name] ?? 0,
  topUp: status.top_ups?.[name], burst: capacityOf(b) + (status.top_ups?.[name] ?? 0),
  short: status.blocked?.budget === name && !status.blocked.share,
}))

/** @type {(semaphore: Semaphore) => any} the common budget of which the smallest part is left, if there is one */
export const lowestBudget = semaphore => budgetsOf(semaphore).sort((a, b) => a.balance / a.burst - b.balance / b.burst)[0]

/**
 * RateStrip stands in the overview for the permits of a rate limit: what is used of its lowest budget, and that budget's rate.
 * @param {{of: Semaphore}} props
 */
export function RateStrip({of}) {
  const b = lowestBudget(of)
  const text = b ? `${b.name} ${refills(b, compact)}` : hasBudgets(of.definition) ? limitOf(of.definition) : "no limit"
  return html`<div class="rate">${b && html`<${Bar} left=${b.balance / b.burst} />`}<span title=${text}>${text}</span></div>`
}

/** @type {(amount: number) => string} */
export const toppedUp = amount => `topped up by ${compact(amount)}`

export const sharesShown = 10

/** @type {Column} */
export const shareName = {
  title: "Tenant", class: "name at-1", cell: s => s.name ? html`<${Name} of=${s.name} />` : "without a name",
}

/** @type {Record<string, string>} */
const causes = {permits: "the permits", budget: "a budget of the semaphore", share: "a cap", share_budget: "a tenant's own budget"}

/**
 * Observed says what a semaphore or template that only observes would have held back, and whose requests most often.
 * @param {{of: any, told: number, who: string}} props told is when the server said so, and who is the title of the names
 */
export function Observed({of: {for_ms: ms, requests, over_limit: over, by_cause: byCause, top, top_shares: topShares}, told, who}) {
  const columns = [{...shareName, title: who}, {title: "Over the limit", class: "at-2", cell: (/** @type {any} */ t) => count(t.count)}]
  const why = Object.entries(byCause).map(([cause, n]) => `${count(n)} for ${causes[cause]}`).join(", ")
  return html`<section class="compact">
    <${Table} label="Over the limit" items=${top} columns=${columns} head=${html`<h2>Observing</h2><p>since ${clock(told - ms)}</p>`} />
    <p class="hint">It would have held back ${count(over)} of ${plural(requests, "request")}${why && `: ${why}`}.
      ${sum(top.map((/** @type {any} */ t) => t.count)) < over && " Only those with the highest counts are listed."}
      ${(byCause.budget || byCause.share_budget) && " That count is for callers that do not wait. If they wait, a demand above the rate makes all others queue too."}</p>
    ${topShares && html`<${Table} label="Tenants over the limit" items=${topShares} columns=${[{...shareName, title: "Tenant"}, columns[1]]} />`}
  </section>`
}

/** @type {(over: number) => string} A grant needs a free permit, so one more must come back than are over the limit. */
export const untilBelowLimit = over => `until ${count(over + 1)} permits come back`

/** @type {(status: any) => number} counts those waiters of a paused semaphore that no other name may serve */
export const heldBack = ({waiting, open_elsewhere = 0}) => waiting - open_elsewhere

/** @type {(status: any) => string} describes the queue of a paused semaphore whose heldBack is 0 */
export const noneHeldBack = ({waiting}) => waiting ? "Other names may serve all who wait." : "Nobody waits."
