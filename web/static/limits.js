// The budgets, shares and named slots on the page of a semaphore.
import {may, permitsOf} from "./live.js"
import {toggleSlot} from "./operate.js"
import {Table} from "./table.js"
import {count, faint, html, Name, Tag} from "./ui.js"

/** @typedef {{name: string, rev: number, definition: Record<string, any>, status: Record<string, any>}} Semaphore as the API has it */
/** @typedef {{title: string, class?: string, width?: number, unseen?: boolean, cell: (item: any) => unknown}} Column of a Table */

/**
 * whyWaiting says why the first request waits although permits are free.
 * @param {Semaphore} semaphore
 * @returns {string}
 */
export function whyWaiting({status: {blocked}}) {
  switch (blocked?.cause) {
    case "budget": return `The first waits for the budget ${blocked.budget} to refill.`
    case "share": return `The share ${blocked.share ?? "without a name"} is at its cap of ${count(blocked.share_max)}.`
    case "reserved": return "The free permits are reserved for an older request."
    case "other_semaphore": return "The first also needs another semaphore, and waits for that."
    case "revoking": return "The first waits for the holders that it supersedes to stop."
    case "recovering": return "Those who waited before the leader changed come first."
    case "permits": return "The first in line needs more."
    default: return ""
  }
}

/** @param {{part: number}} props 0 to 1 */
const Bar = ({part}) => html`<svg class="strip" aria-hidden="true" width="80" height="6">
  <path class="free" d="M.5 .5h79v5h-79z" /><path class="held" d="M0 0h${Math.round(80 * Math.min(1, Math.max(0, part)))}v6H0z" /></svg>`

/** @type {Column[]} */
const budgetColumns = [
  {title: "Budget", class: "name at-1", cell: b => html`<${Name} of=${b.name} />${b.short && html`<${Tag} icon="paused">short<//>`}`},
  {title: "Left", class: "right at-2", width: 190, cell: b => html`<b>${count(b.balance)}</b> of ${count(b.burst)}`},
  {title: "Part left", unseen: true, width: 104, cell: b => html`<${Bar} part=${b.balance / b.burst} />`},
  {title: "Refills", class: "right at-4", width: 130, cell: b => b.rate.replace(/^\d+/, count)},
]

/** @param {{of: Semaphore}} props */
export function Budgets({of: {definition, status}}) {
  const budgets = Object.entries(definition.budgets).map(([name, {rate, burst = Number.parseInt(rate)}]) => (
    {name, rate, burst, balance: status.balances?.[name] ?? 0, short: status.blocked?.budget === name}
  ))
  return html`<section class="compact"><${Table} label="Budgets" items=${budgets} columns=${budgetColumns} head=${html`<h2>Budgets</h2>`} /></section>`
}

const sharesShown = 10

/** @type {Column[]} */
const shareColumns = [
  {title: "Share", class: "name at-1", cell: s => s.name ? html`<${Name} of=${s.name} />` : "without a name"},
  {title: "Permits", class: "right at-2", width: 130, cell: s => html`<b>${count(s.permits)}</b>${s.max > 0 && ` of ${count(s.max)}`}`},
  {title: "Waiting", class: "right at-4", width: 100, cell: s => s.waiting ? html`${count(s.waiting)}<span class="phone"> waiting</span>` : faint(0)},
]

/** @param {{of: Semaphore}} props */
export function Shares({of: {definition, status: {shares = [], share_count: all = 0}}}) {
  const head = html`<h2>Shares</h2><p>by ${definition.share_by}${all > sharesShown && `, the ${sharesShown} busiest of ${count(all)}`}</p>`
  return html`<section class="compact"><${Table} label="Shares" items=${shares.slice(0, sharesShown)} columns=${shareColumns} head=${head} /></section>`
}

/** @type {Column[]} */
const slotColumns = [
  {title: "Slot", class: "name at-1", cell: s => html`<${Name} of=${s.name} />${s.disabled && html`<${Tag} icon="paused">disabled<//>`}`},
  {
    title: "Holder", class: "from at-2", width: 220,
    cell: ({lease, taken, disabled}) => lease?.cooling ? "cooling" : lease ? html`<${Name} of=${lease.holder} />`
      : taken ? "taken" : disabled ? faint("–") : "free",
  },
  {
    title: "Enable or disable", unseen: true, class: "right at-5", width: 100,
    cell: s => {
      const verb = s.disabled ? "Enable" : "Disable"
      return may("operate") && s.of.definition.slots.includes(s.name) && html`
        <button class="small quiet" aria-label="${verb} ${s.name}" onClick=${() => toggleSlot(s.of, s.name)}>${verb}…</button>`
    },
  },
]

/** @param {{of: Semaphore, leases: any[]}} props leases may be only the oldest */
export function NamedSlots({of, leases}) {
  const byName = new Map(leases.flatMap(lease => (permitsOf(lease, of.name).slot_names ?? []).map((/** @type {string} */ name) => [name, lease])))
  const slots = (of.status.slots ?? []).map((/** @type {{name: string}} */ slot) => ({...slot, of, lease: byName.get(slot.name)}))
  return html`<section class="compact"><${Table} label="Slots" items=${slots} columns=${slotColumns} head=${html`<h2>Slots</h2>`} /></section>`
}
