// The budgets on the page of a semaphore, and the dialogs that add to them.
import {ask} from "./dialog.js"
import {Bar, budgetsOf, sharesShown, toppedUp} from "./limits.js"
import {api, at, may} from "./live.js"
import {formatFor, refills} from "./rates.js"
import {amount, commandFor} from "./syntax.js"
import {Table} from "./table.js"
import {count, Field, html, Name, Tag} from "./ui.js"

/** @typedef {import("./limits.js").Semaphore} Semaphore */
/** @typedef {import("./limits.js").Column} Column */

/** @type {(semaphore: Semaphore, tenant?: string) => void} Without a tenant, the dialog asks for one. */
export const refill = ({name, definition, status}, tenant) => ask({
  title: tenant ? `Refill the tenant ${tenant} of ${name}?` : `Refill ${name}?`,
  body: html`<p>The budgets are full at once, and their debt is cancelled. A provider's own quota is not: callers may exceed it.</p>
    ${status.emptied && html`<p>Data was lost, so each quota keeps as spent what the surviving data shows.</p>`}
    <${Field} name="budget" label="Only the budget" hint="Empty: all of them" />
    ${definition.share_budgets && !tenant && html`
      <${Field} name="share" label="Only of the tenant" hint="Empty: the common budgets, and those of all tenants" />`}`,
  verb: "Refill the budgets",
  titleIfWarned: "Nothing was refilled",
  run: fields => api("POST", at("semaphores", name, "/refill"), {share: tenant, ...fields}),
})

/** @param {import("./dialog.js").Failure} error of a top-up */
function warnOfRepetition(error) {
  if (error.may_be_applied) {
    error.message = "The server did not confirm the top-up, but may have applied it. " +
      "Send it again from this dialog, unchanged, and it counts only once."
  }
  throw error
}

/** @param {any} semaphore */
function topUp({name, definition: {budgets = {}, share_budgets: own}}) {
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
    run: async ({budget, share, amount: text, reason, key}) => {
      const answer = await api("POST", at("semaphores", name, "/topup"), {
        budget,
        share: share || undefined,
        amount: text.startsWith("-") ? -amount(text.slice(1)) : amount(text),
        reason,
        key: key || dialogKey,
      }).catch(warnOfRepetition)
      return answer.repeated && {report: {title: "Already topped up"}}
    },
  })
}

/** @param {{balance: number, burst: number}} budget */
function balanceLeft({balance, burst}) {
  const show = formatFor(burst)
  return html`<b title=${count(balance)}>${show(balance)}</b> of ${show(burst)} left`
}

/** @type {(detail?: string) => string} */
const inBrackets = detail => detail ? ` (${detail})` : ""

/** @type {Column[]} */
const budgetColumns = [
  {title: "Budget", class: "name at-1", cell: b => html`<${Name} of=${b.name} />${b.short && html`<${Tag} icon="throttled">short<//>`}`},
  {title: "Balance", class: "at-2", cell: balanceLeft},
  {title: "Used", cell: b => html`<${Bar} left=${b.balance / b.burst} />`},
  {
    title: "Refills", class: "at-4",
    cell: b => html`<span title=${b.per && (b.zone ?? "UTC")}>${refills(b, formatFor(b.burst))}${inBrackets(b.zone)}</span>${
      b.topUp && html`<div>${toppedUp(b.topUp)}</div>`}`,
  },
]

/** @type {(budgets: Record<string, any>) => string} such as "tokens 500/min (burst 20), daily 5M each day (Asia/Tokyo)" */
export const describeBudgets = budgets => Object.entries(budgets)
  .map(([name, b]) => `${name} ${refills(b)}${inBrackets(b.burst ? `burst ${count(b.burst)}` : b.zone)}`).join(", ")

/** @type {(shareBudgets: Record<string, any>, command: string) => unknown} command shows the tenants that are left out */
export function describeShareBudgets(shareBudgets, command) {
  const shares = Object.entries(shareBudgets)
    .map(([share, budgets]) => `${share === "*" ? "Each tenant" : share}: ${describeBudgets(budgets) || "none"}.`)
  return html`${shares.slice(0, sharesShown).join(" ")}${
    shares.length > sharesShown && html` And ${count(shares.length - sharesShown)} more, which <code>${command}</code> shows.`}`
}

/** @param {{of: Semaphore}} props */
export function Budgets({of}) {
  const own = of.definition.share_budgets
  return html`<section class="compact ${of.definition.budgets ? "" : "headless"}">
    <${Table} label="Budgets" items=${budgetsOf(of)} columns=${budgetColumns} head=${html`<h2>Budgets</h2>`}>
      ${may("operate") && html`<button class="small" onClick=${() => topUp(of)}>Top up…</button>
        <button class="small" onClick=${() => refill(of)}>Refill…</button>`}
    <//>
    ${own && html`<p class="hint">${describeShareBudgets(own, commandFor("get", of.name))}</p>`}
  </section>`
}
