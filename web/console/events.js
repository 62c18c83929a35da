import {detailLines} from "./changes.js"
import {short} from "./decisions.js"
import {day} from "./history.js"
import {useTopic} from "./live.js"
import {link, route, setQuery, toSemaphore} from "./route.js"
import {Table} from "./table.js"
import {clock, count, Empty, exact, faint, html, Name, plural, Tag, Unknown} from "./ui.js"

/** @param {any} event of the type policy_put. Releases before 0.7 stored none with an action. */
function policyPut({action, sha256, previous_sha256: previous}) {
  const version = (/** @type {string} */ sha) => html`<span class="mono" title=${sha}>${short(sha)}</span>`
  if (action === "switched") return html`switched from ${version(previous)} to ${version(sha256)}`
  if (action === "uploaded_inactive") return html`uploaded ${version(sha256)} as inactive`
  if (action === "uploaded") return html`uploaded ${version(sha256)}${previous && html` in place of ${version(previous)}`}`
  return html`uploaded ${version(sha256)} or went back to it`
}

// said is what happened, in words.
const said = {
  semaphore_declared: () => "made the semaphore",
  semaphore_changed: () => "changed the semaphore",
  semaphore_deleted: () => "deleted the semaphore",
  lease_broken: e => html`broke the lease of <${Name} of=${e.holder} />`,
  lease_revoked: e => html`revoked the lease of <${Name} of=${e.holder} />`,
  waiter_revoked: e => html`removed <${Name} of=${e.holder} /> from the queue`,
  waiter_promoted: e => html`moved <${Name} of=${e.holder} /> to the front of the queue`,
  // The audit log lists only the first changes of a freeze or a thaw. An event with a count stands for the rest.
  template_put: e => e.count ? html`changed ${plural(e.count, "more name")} of <${Name} of=${e.template} />`
    : html`set the template <${Name} of=${e.template} />`,
  template_deleted: e => html`deleted the template <${Name} of=${e.template} />`,
  budgets_refilled: e => html`refilled budgets${e.template && html` of the template <${Name} of=${e.template} />`}`,
  budget_topped_up: () => "topped up a budget",
  budgets_emptied: () => html`<${Tag} icon="warn">all budgets were emptied<//>`,
  data_outdated: () => html`<${Tag} icon="warn">data was lost<//>`,
  pause_skipped: () => "grants went on without a pause",
  upgrade_finished: () => "finished the upgrade",
  leases_expired: e => html`<${Tag} icon="warn">${plural(e.count, "lease")} expired<//>`,
  policy_put: policyPut,
  policy_deleted: e => `deleted the policy ${e.policy}`,
  nodes_recovered: e => `went on without ${e.node}`,
  grants_resumed: () => "ended the pause after a loss of data",
  node_changed: e => e.state === "up" ? `${e.node} works again` : html`<${Tag} icon="bad">${e.node} is ${e.state}<//>`,
  leader_elected: () => "a server became the leader",
  secret_rotated: () => "replaced the signing secret",
  tokens_changed: () => "the tokens were reloaded",
}

/** @param {any} event */
const describe = event => said[event.type]?.(event) ?? event.type

/** @type {(node: any) => string} the words that a part of the page shows. A Name has them in its property of. */
const textOf = node => typeof node === "string" ? node
  : Array.isArray(node) ? node.map(textOf).join("") : node ? textOf(node.props.of ?? node.props.children) : ""

/** buttonWords has the buttons whose words a row lacks. Each finds the events whose type and a line of details match. */
const buttonWords = {
  freeze: /^template_put (paused|reason for the pause)/,
  thaw: /^template_put resumed/,
  break: /^lease_broken/,
  resize: /^(semaphore_changed|template_put) limit .*→/,
  edit: /^semaphore_changed (?!paused|resumed|reason|undeclared)|^template_put .*→/,
  "top up": /^budget_topped_up/,
  promote: /^waiter_promoted/,
  activate: /^policy_put switched/,
  "roll back": /^policy_put switched|^\w+ policy\S*\.version /,
  bind: /^\w+ policy(\.name)? (?!.* → none)/,
  unbind: /^\w+ policy(\.name .* → none| \[)/,
}

/** @param {any} event */
function buttonsOf(event) {
  const lines = [event.action ?? "", ...detailLines(event)].map(line => `${event.type} ${line}`)
  return Object.keys(buttonWords).filter(word => lines.some(line => buttonWords[word].test(line)))
}

/** @type {(event: any) => (string | undefined)[]} what a search looks at: the words of a row, and what a row shortens or leaves out */
const searchedTexts = e => [
  textOf(describe(e)), ...detailLines(e), ...buttonsOf(e),
  e.by, e.issuer, e.semaphore, e.template, e.holder, e.policy, e.sha256, e.previous_sha256, e.node, e.lease, e.reason,
]

const eventsKept = 1000

const columns = [
  {title: "Time", class: "at-2", width: 160, cell: e => html`<time title=${exact(e.at)}>${day(e.at)} ${clock(e.at)}</time>`},
  {
    title: "Who", class: "from at-4", width: 150,
    cell: e => e.by ? html`<span title=${[e.address, e.issuer && `token by ${e.issuer}`].filter(Boolean).join(", ")}><${Name} of=${e.by} /></span>` : faint("–"),
  },
  {title: "What", class: "name at-1", width: 270, cell: describe},
  {
    title: "Semaphore or policy", class: "policy at-3", width: 200,
    cell: ({semaphore, policy}) => {
      if (semaphore) return html`<a href=${toSemaphore(semaphore)}><${Name} of=${semaphore} /></a>`
      return policy ? html`<a href=${link("policies", policy)}><${Name} of=${policy} /></a>` : faint("–")
    },
  },
  {
    title: "Details", class: "at-7",
    cell: e => {
      const lines = detailLines(e)
      return lines.length ? lines.map(line => html`<div><${Name} of=${line} /></div>`) : faint("–")
    },
  },
]

/** @type {(event: {semaphore?: string, template?: string}) => string | undefined} */
const subjectOf = event => event.semaphore || event.template

/**
 * Filter offers the values that occur in the events, and keeps the chosen one in the address, under its name.
 * @param {{name: string, label: string, values: (string | undefined)[], show?: (value: string) => string}} props
 */
function Filter({name, label, values, show = String}) {
  const chosen = route.value.query[name] ?? ""
  const options = [...new Set([chosen, ...values])].flatMap(value => value || []).sort()
  const choose = (/** @type {any} */ event) => setQuery({[name]: event.target.value})
  return html`<select name=${name} aria-label="Filter by ${label}" value=${chosen} onChange=${choose}>
    <option value="">Any ${label}</option>
    ${options.map(value => html`<option key=${value} value=${value}>${show(value)}</option>`)}</select>`
}

export function Events() {
  const state = useTopic("events")
  if (!state.events) return html`<${Unknown} state=${state} />`
  const {q = "", semaphore, type} = route.value.query
  const wanted = q.toLowerCase()
  const all = [...state.events.values()].reverse()
  const found = all
    .filter(e => !semaphore || subjectOf(e) === semaphore)
    .filter(e => !type || e.type === type)
    .filter(e => !q || searchedTexts(e).some(text => text?.toLowerCase().includes(wanted)))
  const shown = `${count(found.length)} of ${count(all.length)}${q && ` with “${q}”`}`
  const head = html`<h1>Events</h1><p>
    What operators did and what happened, ${q || semaphore || type ? shown : "the latest first"}</p>`
  const none = semaphore || type ? "No event matches the filters"
    : q ? `No event has “${q}” in it` : "Nothing has happened yet"
  const kept = `The last ${count(eventsKept)} operator actions are kept. Older ones are in the log.`
  const foot = found.length > 0 && all.length >= eventsKept && html`<span>${kept}</span>`
  return html`<${Table} label="Events" items=${found} id=${e => e.id} columns=${columns} head=${head} foot=${foot}>
      <${Filter} name="semaphore" label="semaphore" values=${all.map(subjectOf)} />
      <${Filter} name="type" label="kind" values=${all.map(e => e.type)}
        show=${(/** @type {string} */ kind) => kind.replaceAll("_", " ")} />
    <//>
    ${found.length === 0 && html`<${Empty} title=${none}>${kept}<//>`}`
}
