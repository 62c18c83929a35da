// Where a policy is bound: the table of its bindings, and the counts that the list of policies shares with that table.
import {useState} from "preact/hooks"
import {pathOf, short} from "./decisions.js"
import {api, may, useAnswer} from "./live.js"
import {title, versionOf} from "./rollout.js"
import {toSemaphore} from "./route.js"
import {bindingOf, idOf} from "./steps.js"
import {Table} from "./table.js"
import {count, faint, html, micros, Name, plural, sum, Tag} from "./ui.js"

/** @typedef {import("./rollout.js").User} User */
/** @typedef {import("./rollout.js").Policy} Policy */
/** @typedef {import("./rollout.js").Result} Result */
/** @typedef {{calls: number, denials: number, refused: number, seconds: number, failures: Record<string, number>}} Counts */
/** @typedef {Counts & {user: User, sha256: string, definition?: any, actions: unknown}} Row */
/** @typedef {{title: string, class: string, width?: number, unseen?: boolean, cell: (row: any) => unknown}} Column */

export const shadowMark = html`<span class="shadow">shadow</span>`

/** @type {(results: Result[]) => Counts} */
export function countsOf(results) {
  /** @type {Counts} */
  const total = {calls: 0, denials: 0, refused: 0, seconds: 0, failures: {}}
  for (const {calls, refused = 0, seconds = 0, failures = calls.fault ? {failed: calls.fault} : {}} of results) {
    total.calls += sum(calls)
    total.denials += (calls.deny ?? 0) + refused
    total.refused += refused
    total.seconds += seconds
    for (const [kind, n] of Object.entries(failures)) total.failures[kind] = (total.failures[kind] ?? 0) + n
  }
  return total
}

/** @type {(users: User[]) => unknown} names one binding, and counts several */
const nameOrCount = users => users.length > 1 ? plural(users.length, "binding")
  : html`<${Name} of=${title(users[0])} />`

/** @type {(users: User[]) => unknown[]} says what some bindings do, such as "decides on 20 bindings, shadow on db" */
export const describeUse = users => [users.filter(user => !user.shadow), users.filter(user => user.shadow)]
  .filter(group => group.length)
  .map((group, i) => html`${i > 0 && ", "}${group[0].shadow ? shadowMark : "decides"} on ${nameOrCount(group)}`)

/** @param {Counts & {unloadable?: boolean}} row */
function describeFailures({failures, unloadable}) {
  const kinds = Object.entries(failures).map(([kind, n]) => `${count(n)} ${kind}`)
  const text = unloadable ? "cannot be loaded" : kinds.join(", ")
  return text ? html`<${Tag} icon="bad">${text}<//>` : faint(0)
}

/** @param {Counts} row */
const describeCalls = ({calls}) => !calls ? faint(0) : html`<span class="phone">calls: </span>${count(calls)}`

/** @param {Counts} row */
const describeDenials = ({denials, refused}) => !denials ? faint(0) : html`<span class="phone">denials: </span>
  <b>${count(denials)}</b>${refused > 0 && html`<small title="The policy's weight or cost was more than can ever be granted.">
    ${count(refused)} too heavy</small>`}`

/** @type {Column[]} */
export const countColumns = [
  {title: "Calls", class: "right calls at-6", width: 110, cell: describeCalls},
  {title: "Denials", class: "right calls at-4", width: 110, cell: describeDenials},
  {title: "Failures", class: "right failures at-5", width: 120, cell: describeFailures},
  {
    title: "Time a call", class: "right odd", width: 90,
    cell: r => r.seconds ? micros(r.seconds / r.calls * 1e9) : faint("–"),
  },
]

/**
 * Shows a binding's configuration in a line. It polls for a definition that the page does not watch.
 * @param {{row: Row}} props
 */
function Configuration({row: {user, definition}}) {
  const [polled, setPolled] = useState(/** @type {any} */ (null))
  useAnswer(async (/** @type {() => boolean} */ wanted) => {
    const answer = definition ? null : await api("GET", pathOf(user))
    if (wanted()) setPolled(answer?.definition)
  }, 2000, `${Boolean(definition)} ${user.version}`)
  const config = bindingOf(definition ?? polled, user)?.config ?? ""
  const line = config.trim().split(/\s*\n\s*/).join(" · ")
  return config ? html`<span class="mono" title=${config}><${Name} of=${line} /></span>` : faint("–")
}

/** @param {Row} row */
function describeName({user}) {
  const name = html`<${Name} of=${title(user)} />`
  if (user.shadow) return html`${shadowMark} ${name}`
  return html`${user.step && html`<span class="shadow" title="Its place in the list of policies">step ${user.step}</span> `}
    ${user.template ? name : html`<a href=${toSemaphore(user.semaphore)}>${name}</a>`}`
}

/** @type {Column[]} */
const columns = [
  {title: "Semaphore", class: "name at-1", cell: describeName},
  {
    title: "Version", class: "at-2", width: 140,
    cell: r => html`<span class="mono" title=${r.sha256}>${short(r.sha256)}</span>
      ${" "}${r.user.version && html`<b>pinned</b>`}`,
  },
  {title: "Configuration", class: "policy at-3", cell: r => html`<${Configuration} row=${r} />`},
  ...countColumns,
]

/** @type {Column[]} */
const withActions = [...columns, {title: "Actions", unseen: true, class: "right at-7", width: 280, cell: r => r.actions}]

/**
 * Is higher for a binding that the operator should see sooner. Denials rank low, because many policies deny every day.
 * @type {(row: Row) => number}
 */
const urgency = ({user, denials, failures}) =>
  [denials, user.version, user.shadow, sum(failures)].findLastIndex(Boolean)

/**
 * Sorts rows by urgency. A shadow stays right below the policy of its semaphore, where the server lists it.
 * @param {Row[]} rows
 */
function urgentFirst(rows) {
  const semaphores = [...Map.groupBy(rows, row => title(row.user)).values()]
  return semaphores.sort((a, b) => Math.max(...b.map(urgency)) - Math.max(...a.map(urgency))).flat()
}

/**
 * Shows each binding of a policy once.
 * @param {{policy: Policy, semaphores: Map<string, any>, actionsOf: (user: User) => unknown}} props
 */
export function Bindings({policy, semaphores, actionsOf}) {
  const [wanted, setWanted] = useState("")
  const found = policy.used_by.filter(user => title(user).toLowerCase().includes(wanted.toLowerCase()))
  const results = new Map(policy.results?.flatMap(result => result.used_by?.map(user => [idOf(user), result]) ?? []))
  const rows = found.map(user => {
    const sha256 = versionOf(policy, user.version)?.sha256 ?? user.version ?? ""
    const result = results.get(idOf(user))
    return {
      user, sha256, ...countsOf(result ? [result] : []),
      definition: user.template ? undefined : semaphores.get(user.semaphore)?.definition,
      actions: actionsOf(user),
    }
  })
  const head = html`<h2>Bindings</h2><p>The counts start again after a restart or a failover.</p>`
  return html`<section class="compact bindings">
    <${Table} label="Bindings" items=${urgentFirst(rows)} id=${(/** @type {Row} */ r) => idOf(r.user)}
      columns=${may("operate") ? withActions : columns} head=${head}>
      <input type="search" name="binding" aria-label="Find a binding" placeholder="Find a binding"
        onInput=${(/** @type {any} */ e) => setWanted(e.target.value)} />
    <//>
    ${!rows.length && html`<p class="hint">No binding has “${wanted}” in its name.</p>`}
  </section>`
}
