// The tenants on the page of a semaphore. The server lists the busiest, the lowest balances and the largest costs
// separately. This file joins the three lists, so that each tenant has one row.
import {useEffect, useState} from "preact/hooks"
import {escapeControls} from "./bidi.js"
import {refill} from "./budgets.js"
import {Bar, capacityOf, shareName, sharesShown, toppedUp} from "./limits.js"
import {api, at, may, useAnswer} from "./live.js"
import {Table} from "./table.js"
import {compact, count, faint, html, span, sum} from "./ui.js"

/** @typedef {import("./limits.js").Semaphore} Semaphore */
/** @typedef {Record<string, number>} Amounts by budget */
/** @typedef {{name: string, permits?: number, waiting?: number, balances?: Amounts, top_ups?: Amounts, cost?: Amounts}} Tenant */

/** balancesMax is the most items that the API has on a page. */
const balancesMax = 1000

/** @type {(text: string) => Promise<string>} */
async function sha256(text) {
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text))
  return Array.from(new Uint8Array(digest), byte => byte.toString(16).padStart(2, "0")).join("")
}

/**
 * useNamesByHash finds names again by their SHA-256, which is all that a balance keeps of a very long name.
 * It finds none over plain HTTP from another machine, where browsers offer no hashing.
 * @param {string[]} names
 * @returns {Map<string, string>}
 */
function useNamesByHash(names) {
  const [byHash, setByHash] = useState(new Map())
  useEffect(() => {
    if (!crypto.subtle) return
    Promise.all(names.map(sha256)).then(hashes => setByHash(new Map(hashes.map((hash, i) => [hash, names[i]]))))
  }, [names.join("\n")])
  return byHash
}

/**
 * useLowestBalances polls for the tenants that have the smallest fraction of their own budgets left.
 * @param {Semaphore} semaphore
 * @param {string} search a part of their names
 * @param {number} size of the page
 * @param {Tenant[]} named the tenants of the other lists, which have whole names
 * @returns {{lowest: Tenant[], total: number, error?: Error}} total also counts the balances beyond the page
 */
function useLowestBalances({name, definition}, search, size, named) {
  const none = {items: [], total: 0}
  const [page, setPage] = useState(none)
  const query = `&sort=left&count=${size}&search=${encodeURIComponent(search)}`
  const path = definition.share_budgets && at("semaphores", name, "/balances") + query
  const error = useAnswer(async (/** @type {() => boolean} */ wanted) => {
    const answer = path ? await api("GET", path) : none
    if (wanted()) setPage(answer)
  }, 5000, path)
  const hasHashes = page.items.some((/** @type {any} */ item) => item.hashed)
  const byHash = useNamesByHash(hasHashes ? named.map(tenant => tenant.name) : [])
  const lowest = page.items.map((/** @type {any} */ {share, hashed, budgets}) => ({
    name: hashed ? byHash.get(share) ?? "sha256:" + share : share,
    balances: Object.fromEntries(Object.entries(budgets).map(([budget, b]) => [budget, b.remaining])),
    top_ups: Object.fromEntries(Object.entries(budgets).map(([budget, b]) => [budget, b.top_up])),
  }))
  return {lowest, total: page.total ?? 0, error}
}

/** @type {(costs?: Record<string, Amounts>) => Tenant[]} Those with the largest part of any budget come first. */
function rankByCost(costs = {}) {
  const total = (/** @type {string} */ budget) => sum(Object.values(costs).map(cost => cost[budget] ?? 0)) || 1
  return Object.entries(costs)
    .map(([name, cost]) => ({name, cost, part: Math.max(...Object.entries(cost).map(([of, n]) => n / total(of)))}))
    .sort((a, b) => b.part - a.part)
}

/** @type {(tenant: Tenant, semaphore: Semaphore) => any} adds the tenant's limits, and the fraction that is left */
function rowOf(tenant, {definition: d, status}) {
  const own = (/** @type {any} */ byName = {}) => Object.hasOwn(byName, tenant.name) ? byName[tenant.name] : undefined
  const budgets = Object.entries(own(d.share_budgets) ?? d.share_budgets?.["*"] ?? {})
    .map(([name, budget]) => {
      const topUp = tenant.top_ups?.[name] ?? 0
      return {name, topUp, capacity: capacityOf(budget) + topUp, balance: Number(tenant.balances?.[name])}
    })
    .filter(budget => !Number.isNaN(budget.balance))
  const left = Math.min(1, ...budgets.map(budget => budget.balance / budget.capacity))
  // A tenant that the status leaves out is idle only if the status had room for all busy ones.
  const unlisted = status.share_count > status.shares?.length ? {} : {permits: 0, waiting: 0}
  return {...unlisted, max: own(d.share_overrides) ?? d.share_max, ...tenant, budgets, left}
}

/** @type {(texts: string[]) => unknown} */
const lines = texts => texts.length ? texts.map(text => html`<div>${text}</div>`) : faint("–")

/** @type {(budget: {name: string, balance: number, capacity: number, topUp: number}) => string[]} */
const remaining = ({name, balance, capacity, topUp}) =>
  [`${compact(balance)} of ${compact(capacity)} ${name} left`, ...topUp ? [toppedUp(topUp)] : []]

/** @type {import("./limits.js").Column[]} */
const permitColumns = [
  shareName,
  {
    title: "Permits", class: "at-2",
    cell: t => "permits" in t ? html`<b>${count(t.permits)}</b>${t.max > 0 && ` of ${count(t.max)}`} used` : faint("–"),
  },
  {
    title: "Waiting", class: "at-3",
    cell: t => t.waiting ? html`${count(t.waiting)}<span class="phone"> waiting</span>` : faint(t.waiting ?? "–"),
  },
]

/** @type {(semaphore: Semaphore) => import("./limits.js").Column[]} No refill can name the tenant without a name. */
const balanceColumns = semaphore => [
  {title: "Balance", class: "at-4", cell: t => lines(t.budgets.flatMap(remaining))},
  {
    title: "Used", class: "at-5",
    cell: t => t.budgets.length ? html`<div class="rate"><${Bar} left=${t.left} />${t.name && may("operate") && html`
      <button class="small quiet" aria-label="Refill ${escapeControls(t.name)}" onClick=${() => refill(semaphore, t.name)}>Refill…</button>`}</div>` : faint(""),
  },
]

/** @type {(ms: number) => import("./limits.js").Column} */
const costColumn = ms => ({
  title: `Cost, last ${span(ms)}`, class: "cost at-7",
  cell: t => lines(Object.entries(t.cost ?? {}).map(([budget, n]) => `${compact(n)} ${budget}`)),
})

/** @param {{of: Semaphore, history?: any}} props */
export function Tenants({of, history}) {
  const {definition, status: {shares = [], share_count: busy = 0}} = of
  const [search, setSearch] = useState("")
  const [size, setSize] = useState(sharesShown)
  const costly = rankByCost(history?.share_cost)
  const {lowest, total, error} = useLowestBalances(of, search, size, [...costly, ...shares])

  // The status comes last, because its balances are the newest.
  const known = new Map()
  for (const tenant of [...costly, ...lowest, ...shares]) {
    known.set(tenant.name, {...known.get(tenant.name), ...tenant})
  }
  const rankings = /** @type {Tenant[][]} */ ([lowest, shares.slice(0, busy), costly])
    .map(list => list.map(tenant => tenant.name).filter(name => name.toLowerCase().includes(search.toLowerCase())))
  const names = new Set(rankings.flatMap(list => list.slice(0, size)))
  const rows = [...names].map(name => rowOf(known.get(name), of))
    .sort((a, b) => (b.waiting ?? 0) - (a.waiting ?? 0) || a.left - b.left)

  const columns = [...permitColumns]
  if (definition.share_budgets) columns.push(...balanceColumns(of))
  if (costly.length) columns.push(costColumn(history.share_cost_ms))
  const available = Math.max(total, new Set(rankings.flat()).size)
  const all = Math.max(available, search ? 0 : busy)
  const which = all > rows.length && `, the ${count(rows.length)} that use the most of at least ${count(all)}`
  const head = html`<h2>Tenants</h2><p>told apart by <code>${definition.share_by}</code>${which}</p>`
  const none = search ? `No active tenant was found with “${search}” in its name.` : "No tenant is active."
  const hasMore = available > rows.length && size < balancesMax
  const more = hasMore && html`<button class="plain" onClick=${() => setSize(size * 10)}>Show more</button>`
  return html`<section class="compact tenants ${rows.length ? "" : "headless"}">
    <${Table} label="Tenants" items=${rows} columns=${columns} head=${head}>
      <input type="search" name="tenant" aria-label="Find a tenant" placeholder="Find a tenant"
        onInput=${(/** @type {any} */ e) => setSearch(e.target.value)} />
    <//>
    <p class="hint">${error?.message ?? (rows.length ? more : none)}</p>
  </section>`
}
