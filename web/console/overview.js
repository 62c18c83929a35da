// The first page: what needs somebody, and all semaphores.
import {useState} from "preact/hooks"
import {describeBudgets, describeShareBudgets} from "./budgets.js"
import {toDecisions} from "./decisions.js"
import {FoundWaiters} from "./details.js"
import {freeze, thaw} from "./freeze.js"
import {addedLimitUse, hasOtherBudgets, heldBack, inForce, limitFacts, limitOf, lowestBudget, noneHeldBack, Observed, rateBesideLimit, RateStrip, refillOf, untilBelowLimit} from "./limits.js"
import {api, cluster, may, now, quorumLost, useAnswer, useTopic, waitingSince} from "./live.js"
import {create, createTemplate, editTemplate} from "./operate.js"
import {grantRates, isRateLimit} from "./rates.js"
import {matches} from "./removal.js"
import {link, route, setQuery, toSemaphore} from "./route.js"
import {Marks, originFacts, pauseFacts, settingFacts, words} from "./semaphore.js"
import {isList, policyNames} from "./steps.js"
import {Legend, Spark, Strip, Tip} from "./strip.js"
import {commandFor} from "./syntax.js"
import {pageSize, Table} from "./table.js"
import {run} from "./tryit.js"
import {clock, compact, Copy, count, Empty, faint, html, Name, Pairs, plural, sentence, shorten, Since, span, sum, Tag, Unknown, withCode} from "./ui.js"

// Rate is in grants a second, over the last half minute.
const Rate = ({of}) => {
  const r = grantRates(of.recent).at(-1)
  return r === 0 ? faint(0) : r < 0.1 ? "< 0.1" : r < 100 ? Math.round(r * 10) / 10 : count(Math.round(r))
}

/**
 * Use says how many permits are in use, or how much of a rate limit is used up.
 * @param {{of: any}} props
 */
function Use({of}) {
  const {definition, status} = of
  if (addedLimitUse(status)) return html`<span class="wraps">${addedLimitUse(status)}</span>`
  if (!isRateLimit(definition)) return html`<b>${count(status.in_use)}</b> of ${count(definition.limit)} used`
  const budget = lowestBudget(of)
  if (!budget) return html`<b>${count(status.in_use)}</b>`
  return html`<b>${compact(Math.max(0, budget.burst - budget.balance))}</b> of ${compact(budget.burst)} used`
}

/** @type {(props: {of: any}) => unknown} the rate of a definition that also has a limit, whose permits take the place of a RateStrip */
const RateBadge = ({of}) => rateBesideLimit(of) && html` <span class="shadow" title="Its rate">${rateBesideLimit(of)}</span>`

// The server sorts: sort is its name for the order.
const columns = [
  {
    title: "Name", class: "name at-1", sort: "name",
    cell: s => html`<a class="row" href=${toSemaphore(s.name)}><${Name} of=${s.name} /></a><${RateBadge} of=${s.definition} /><${Marks} of=${s} />`,
  },
  {
    title: "In use", class: "use at-2", width: 164, down: true, sort: "use",
    cell: s => html`<${Use} of=${s} />`,
  },
  {
    title: "Permits", class: "at-3", width: 278,
    cell: s => isRateLimit(s.definition) ? html`<${RateStrip} of=${s} />` : html`<${Strip} name=${s.name} limit=${s.definition.limit} status=${s.status} />`,
  },
  {title: "Last 15 min", class: "recent", width: 120, cell: s => html`<${Spark} of=${s} />`},
  {
    title: "Waiting", class: "right at-4", width: 76, down: true, sort: "waiting",
    cell: ({status: {waiting}}) => waiting ? html`<b>${count(waiting)}<span class="phone"> waiting</span></b>` : faint(0),
  },
  {
    title: "Longest wait", class: "right at-5", width: 116, down: true, sort: "oldest_wait",
    cell: s => s.status.waiting ? html`<span class="phone">longest </span><${Since} at=${waitingSince(s)} />` : faint("–"),
  },
  {title: "Grants/s", class: "right", width: 80, down: true, sort: "grants", cell: s => html`<${Rate} of=${s} />`},
  {
    title: "Policy", class: "policy", width: 180,
    cell: ({definition: {policy, shadow}}) => !policy && !shadow ? faint("–") : html`
      ${policy && html`<div title=${policyNames(policy)}>${policyNames(policy)}</div>`}${shadow && html`<div><span class="shadow">shadow</span> ${shadow.name}</div>`}`,
  },
]

const templateColumns = [
  {
    title: "Pattern", class: "name at-1",
    cell: t => html`<a class="row" href=${link("", undefined, {template: t.pattern})}><${Name} of=${t.pattern} /></a>
      ${t.definition.paused && html`<${Tag} icon="paused" kind="warn">paused<//>`}
      ${t.troubled > 0 && html`<${Tag} icon="warn">${plural(t.troubled, "needs", "need")} attention<//>`}
      ${t.denies_everybody && html`<${Tag} icon="warn">denies everybody<//>`}
      ${t.definition.observe_only && html`<${Tag} icon="warn">observing<//>`}
      ${t.emptied && html`<${Tag} icon="warn">quota emptied<//>`}
      ${t.throttled > 0 && html`<${Tag} icon="throttled">${count(t.throttled)} throttled<//>`}`,
  },
  {
    title: "Semaphores", class: "right at-2", width: 132,
    cell: t => html`${count(t.semaphores)}<span class="phone"> semaphore${t.semaphores !== 1 && "s"}</span>`,
  },
  {title: "Limit of each", class: "right", width: 240, cell: t => html`${limitOf(t.definition)}<${RateBadge} of=${t.definition} />`},
  {title: "In use", class: "right at-4", width: 132, cell: t => t.in_use ? html`<b>${count(t.in_use)}<span class="phone"> in use</span></b>` : faint(0)},
  {title: "Waiting", class: "right at-5", width: 132, cell: t => t.waiting ? html`<b>${count(t.waiting)}<span class="phone"> waiting</span></b>` : faint(0)},
]

/**
 * useOverview polls for the page of semaphores that the address asks for. The result has the query that it answers.
 * @returns {Record<string, any>}
 */
function useOverview() {
  const {q = "", template = "", sort = "-Longest wait", from = "0", attention} = route.value.query
  const order = columns.find(c => c.title === sort.replace(/^-/, ""))?.sort ?? "name"
  const offset = Math.max(0, Number.parseInt(from) || 0)
  const query = new URLSearchParams({
    search: q, template, sort: (sort.startsWith("-") ? "-" : "") + order, offset: String(offset), count: String(pageSize), brief: "true",
    include_waiting: "true", include_frozen: "true", ...attention ? {trouble: "1000"} : {},
  }).toString()
  const [state, setState] = useState({})
  const error = useAnswer(async wanted => {
    const page = await api("GET", "overview?" + query)
    if (!wanted()) return
    if (offset && offset >= page.found) return setQuery({from: ""})
    for (const s of [...page.items, ...page.trouble]) s.told = Date.now()
    for (const s of page.items) { // a brief item lacks the budgets that it has from its template
      s.definition = {...page.templates.find(t => t.pattern === s.status.template)?.definition, ...s.definition}
    }
    setState({...page, items: page.items.map(inForce), trouble: page.trouble.map(inForce), q, template, sort, from: offset, told: Date.now()})
  }, 500, query)
  return error?.status === 403 ? {error} : {...state, error}
}

export function Overview() {
  const state = useOverview()
  if (!state.items) return html`<${Unknown} state=${state} />`
  const {items, total, waiting, found, templates, q, template, sort, from} = state
  const attention = html`<${Attention} of=${state} />`
  if (!total && !templates.length) {
    return html`${attention}<div class="head"><h1>Semaphores</h1><span class="actions"><${Actions} /></span></div><${Nothing} />`
  }
  const chosen = templates.find(t => t.pattern === template)
  if (template && !chosen) {
    return html`<${Empty} title="There is no template “${template}”" heading="h1"><a href=${link("")}>See all semaphores</a>.<//>`
  }
  const frozenOthers = chosen && !q ? found - chosen.semaphores : 0
  const grouped = !q && !template && templates.length > 0
  const isFound = t => t.pattern.toLowerCase().includes(q.toLowerCase()) || matches(t.pattern, q)
  const listed = template ? [] : templates.filter(isFound)
  const head = html`<h1>Semaphores${template && html` of <${Name} of=${template} />`}</h1><p>
    ${count(chosen?.semaphores ?? total)} in all${!template && waiting > 0 && `, ${count(waiting)} waiting`}
    ${frozenOthers > 0 && `, and ${plural(frozenOthers, "other paused name that matches", "other paused names that match")}`}
    ${grouped && found < total && `. ${plural(total - found, "semaphore is grouped under its template", "semaphores are grouped under their templates")}`}
    ${q && html`. ${plural(found, "has", "have")} “${q}” in the name`}</p>`
  return html`
    ${attention}
    <${Table} label="Semaphores" items=${items} columns=${columns} head=${head} foot=${html`<${Legend} />`}
      note=${chosen && html`<${TemplateFacts} of=${chosen} />`}
      paged=${{sort, from, total: found, setFrom: n => setQuery({from: n})}}>
      <${Actions} template=${chosen} />
    <//>
    ${(chosen ? [chosen] : templates).some(t => t.definition.budgets || t.definition.share_budgets) && html`<p class="hint">
      The counts and lists may leave out idle names of templates. <code>permitd balances PATTERN</code> lists every name that has spent part of a budget.</p>`}
    ${q && html`<${FoundWaiters} q=${q} />`}
    ${q && found + listed.length === 0 && html`<${Empty} title="No name ${template && `of ${template} `}has “${q}” in it">
      ${template && html`<a href=${link("", undefined, {q})}>Search all names</a>. `}
      <a href=${link("leases", undefined, {q})}>Look for it among holders and ids</a>
      ${", or "}<button class="link" onClick=${() => setQuery({q: "", template: ""})}>show all semaphores</button>.<//>`}
    ${chosen?.observed && html`<div class="sections"><${Observed} of=${chosen.observed} told=${state.told} who="Semaphore" /></div>`}
    ${listed.length > 0 && html`<section><${Table} label="Templates" items=${listed} id=${t => t.pattern} columns=${templateColumns}
      head=${html`<h2>Templates</h2><p>A request for a matching name creates the semaphore</p>`} /></section>`}
    <${Tip} />`
}

/** @param {{of: any}} props of is an item of the overview's templates */
function TemplateFacts({of}) {
  const {definition: d} = of
  return html`
    ${d.paused && html`<p class="answer"><b class="warn">Paused.</b> Its semaphores grant nothing, unless they were resumed by name.</p>`}
    ${d.observe_only && html`<p class="answer"><b>Only observing.</b> Its limits hold nobody back.</p>`}
    <${Pairs} class="facts" of=${{
      ...pauseFacts(of.pause),
      ...limitFacts(d),
      Budgets: hasOtherBudgets(d) && describeBudgets(d.budgets),
      Tenants: d.share_budgets && describeShareBudgets(d.share_budgets, commandFor("template get", of.pattern)),
      Slots: d.slots && shorten(d.slots.join(", "), 200),
      "Disabled slots": d.disabled_slots?.join(", "),
      TTL: words(d.ttl),
      ...settingFacts(d),
      ...originFacts(of),
    }} />`
}

/** @param {{template?: any}} props template is the one whose semaphores are shown */
function Actions({template}) {
  if (!may("operate")) return null
  if (template) {
    const {paused} = template.definition
    return html`${paused && html`<button class="small" onClick=${() => thaw(template)}>Thaw…</button>`}
      <button class="small" onClick=${() => freeze(template)}>${paused ? "Freeze again…" : "Freeze…"}</button>
      <button class="small" onClick=${() => editTemplate(template)}>Edit the template…</button>`
  }
  return html`<button class="small" onClick=${createTemplate}>New template</button><button class="small" onClick=${create}>New semaphore</button>`
}

const Nothing = () => html`<${Empty} title="There is no semaphore yet">
  The first program that asks for a permit makes one. Type this in a terminal, and watch it appear here:
  <pre class="line"><code>${run("backup", 1)}</code><${Copy} text=${run("backup", 1)} /></pre>
  You can also <a href=${link("try")}>take a permit in this page</a>, or follow <a href="docs/tutorial">the tutorial</a>.<//>`

// Each of the following finds what an operator has to look at: {name, tag, text, to, toText, since}.

function lostNodes({nodes}) {
  if (!nodes || quorumLost.value) return [] // Outage names them then.
  const lost = nodes.items.filter(n => n.state !== "up")
  const spare = nodes.items.length - lost.length - nodes.quorum
  const then = spare === 0 ? "One more loss stops all grants." : ""
  return lost.map(n => ({
    name: n.name, tag: n.state, text: `${n.reason || "It does not answer"}. ${then}`, to: link("nodes"), toText: "See the nodes", since: n.since,
  }))
}

/** @param {{nodes?: {warning?: string}}} cluster */
function outdatedData({nodes}) {
  if (!nodes?.warning) return []
  return [{name: "All semaphores", tag: "data was lost", text: withCode(sentence(nodes.warning)), to: link("events"), toText: "See the events"}]
}

/** @param {{nodes?: {unusable_files?: {server?: string, flag: string}[]}}} cluster */
const unusableFiles = ({nodes}) => (nodes?.unusable_files ?? []).map(({server = "This server", flag}) => ({
  name: server, tag: `${flag} unusable`, text: "The server cannot use this file, and may not restart with it. Its log says why.",
  to: "docs/operating#what-you-can-replace-without-a-restart", toText: "What to do",
}))

// The semaphores with a limit can rest for longer than the others, so the entry is about those that rest longest.
const resting = semaphores => {
  const endOf = s => s.told + s.status.resting_ms
  const paused = semaphores.filter(s => s.status.resting_ms).sort((a, b) => endOf(b) - endOf(a))
  const together = paused.length === semaphores.length && paused.every(s => endOf(paused[0]) - endOf(s) < 1000)
  return paused.slice(0, 1).map(s => ({
    name: together ? "All semaphores" : "Semaphores with a limit", tag: "no grants", to: link("nodes"), toText: "See the nodes",
    text: `Nothing is granted until ${clock(endOf(s))}: the nodes may have lost data, and earlier leases must end first.`,
  }))
}

const awaitingSave = semaphores => semaphores.filter(s => s.status.awaits_save).slice(0, 1).map(() => ({
  name: "Semaphores with a quota", tag: "no grants", to: link("nodes"), toText: "See the nodes",
  text: "Nothing is granted until Redis has saved a snapshot.",
}))

const stalled = semaphores => semaphores.filter(s => s.status.stalled).map(s => ({
  name: s.name, tag: "stalled", text: `${plural(s.status.waiting, "waits", "wait")}, and nobody has renewed or released for a long time.`,
  to: toSemaphore(s.name), toText: "See who holds it", since: waitingSince(s),
}))

const heldLong = semaphores => semaphores.filter(s => s.status.held_long && !s.status.stalled).map(s => ({
  name: s.name, tag: "held long", text: `${plural(s.status.waiting, "waits", "wait")}. A holder is alive, but has held its permits unusually long.`,
  to: toSemaphore(s.name), toText: "See who holds it", since: waitingSince(s),
}))

const throttledLong = semaphores => semaphores.filter(s => s.status.short_ms).map(s => ({
  name: s.name, tag: "throttled", icon: "throttled",
  text: `${plural(s.status.waiting, "waits", "wait")} for ${refillOf(s.status.throttled)}. ` +
    `The next grant is in about ${span(Math.max(1000, s.status.short_ms))}.`,
  to: toSemaphore(s.name), toText: "See the budgets", since: waitingSince(s),
}))

/** @param {any[]} semaphores */
const emptied = semaphores => semaphores.filter(s => s.status.emptied).map(s => ({
  name: s.name, tag: "quota emptied", text: "After a loss of data, a quota stays empty until a refill or its next window.",
  to: toSemaphore(s.name), toText: "See the budgets",
}))

/** @param {any[]} semaphores */
const allSlotsDisabled = semaphores => semaphores
  .filter(({definition, status}) => !definition.paused && status.disabled >= definition.limit && heldBack(status))
  .map(s => ({
    name: s.name, tag: "paused", icon: "paused",
    text: `${plural(heldBack(s.status), "waits", "wait")}, and nobody gets a permit until a slot is enabled.`,
    to: toSemaphore(s.name), toText: "See who waits", since: waitingSince(s),
  }))

/** @type {(pause?: {by?: string, reason?: string}) => unknown} */
const whoPaused = ({by, reason} = {}) =>
  html`<${Name} of=${sentence(`paused${by ? ` by ${by}` : ""}${reason ? `: ${reason}` : ""}`)} />`

/** @param {any[]} semaphores */
const pauses = semaphores => semaphores.map(({name, status, status: {waiting, pause}}) => ({
  name, tag: "paused", icon: "paused",
  text: html`${whoPaused(pause)} ${heldBack(status)
    ? `${plural(heldBack(status), "waits", "wait")}, and nobody gets a permit until grants are resumed.`
    : noneHeldBack(status)}`,
  to: toSemaphore(name), toText: waiting ? "See who waits" : "See the semaphore", since: pause?.at,
}))

/** @param {any[]} templates */
const freezes = templates => templates.map(({pattern, pause, waiting}) => ({
  name: pattern, tag: "template paused", icon: "paused",
  text: html`${whoPaused(pause)} ${waiting ? `${plural(waiting, "waits", "wait")}.` : "Nobody waits."}`,
  to: link("", undefined, {template: pattern}), toText: "See its semaphores", since: pause?.at,
}))

const overLimit = semaphores => semaphores.filter(s => s.status.over_committed && !s.definition.observe_only).map(({name, definition, changed_at, ...s}) => {
  const over = s.status.over_committed
  const until = `No grants ${untilBelowLimit(over)}; nobody is cut off.`
  return {
    name, tag: `${count(over)} over`, icon: "over", text: `The limit is now ${count(definition.limit)}. ${until}`,
    to: link("events", undefined, {q: name}), toText: "See who changed it", since: changed_at,
  }
})

/**
 * Counts only the versions and configurations that are bound now, so a policy that was repaired is not reported.
 * @param {{policies?: Map<string, any>}} topic
 */
function failingPolicies({policies = new Map()}) {
  return [...policies.values()].filter(p => p.used_by.length).flatMap(p => {
    const found = (/** @type {boolean} */ shadow, /** @type {string} */ text) => ({
      name: p.name, tag: shadow ? "shadow fails" : "policy fails", text: shadow ? `${text} No request is affected.` : text,
      to: link("policies", p.name), toText: "See the policy",
    })
    const results = /** @type {any[]} */ (p.results ?? [])
    const unloadable = results.filter(r => p.state === "failed" && r.sha256 === p.versions[0].sha256)
    if (unloadable.length) return found(unloadable.every(r => r.shadow), `It cannot be loaded: ${p.reason}.`)
    return [false, true].flatMap(shadow => {
      const failing = results.filter(r => Boolean(r.shadow) === shadow && r.calls.fault * 100 > sum(r.calls))
      const [faults, calls] = [sum(failing.map(r => r.calls.fault)), sum(failing.map(r => sum(r.calls)))]
      return faults ? found(shadow, `It failed on ${count(faults)} of ${plural(calls, "request")}.`) : []
    })
  })
}

/**
 * A template stands for its semaphores, which a denied request does not even create.
 * @param {any[]} semaphores
 * @param {any[]} templates
 */
const denyingEverybody = (semaphores, templates) => [
  ...semaphores.filter(s => s.status.denies_everybody && !s.status.template),
  ...templates.filter(t => t.denies_everybody),
].map(({name, pattern, definition: {policy}}) => ({
  name: name ?? pattern, tag: "denies everybody",
  text: `All requests of the last 10 minutes were denied ${policy ? `by ${anyPolicyOf(policy)}, or ` : ""}as too large.`,
  ...policy && !isList(policy) ? {to: toDecisions(policy.name), toText: "See the policy"} : {
    to: name ? toSemaphore(name) : link("", undefined, {template: pattern}),
    toText: policy ? "See the policies" : "See the limits",
  },
}))

/** @param {import("./steps.js").Binding} policy */
const anyPolicyOf = policy => (isList(policy) ? "one of the policies " : "the policy ") + policyNames(policy)

/** denialsMin keeps a new policy from being reported for its first few requests. */
const denialsMin = 10

/**
 * Finds a new version or configuration that denies everybody, without waiting until the last grant is ten minutes old.
 * @param {{policies?: Map<string, any>}} topic
 * @param {string[]} reported the semaphores and templates that denyingEverybody has found
 */
const denyingPolicies = ({policies = new Map()}, reported) => [...policies.values()].flatMap(({name, results = []}) => {
  const denying = results.filter(({shadow, calls, refused = 0}) => !shadow && sum(calls) > 0 && (calls.deny ?? 0) + refused === sum(calls))
  const denials = sum(denying.map(result => sum(result.calls)))
  const semaphores = [...new Set(denying.flatMap(result => result.semaphores))]
  if (denials < denialsMin || semaphores.every(semaphore => reported.includes(semaphore))) return []
  return {
    name, tag: "denies everybody", text: `It has denied all ${count(denials)} requests for ${shorten(semaphores.join(", "), 200)}.`,
    to: toDecisions(name), toText: "See the policy",
  }
})

function lostLeases({events = new Map()}) {
  const lost = new Map()
  for (const {type, semaphore, count: n, at} of events.values()) {
    const fresh = now.value - new Date(at) < 5 * 60_000
    if (type === "leases_expired" && fresh) lost.set(semaphore, {n: n + (lost.get(semaphore)?.n ?? 0), at})
  }
  return [...lost].map(([name, {n, at}]) => ({
    name, tag: `${count(n)} lost`, text: `${plural(n, "lease has", "leases have")} expired: the holder was gone, or too slow to renew.`,
    to: link("events", undefined, {q: name}), toText: "See the events", since: at,
  }))
}

const attentionMax = 5

function Attention({of: overview}) {
  const {items, trouble: semaphores, troubled, templates, paused: pauseCount, pauses: paused, freezes: frozen} = overview
  const [policies, events] = [useTopic("policies"), useTopic("events")]
  const denying = denyingEverybody(semaphores, templates)
  const found = [...lostNodes(cluster.value), ...outdatedData(cluster.value), ...resting(items), ...awaitingSave(items),
    ...stalled(semaphores),
    ...freezes(frozen), ...pauses(paused.filter(s => heldBack(s.status))), ...allSlotsDisabled(semaphores),
    ...overLimit(semaphores), ...emptied(semaphores), ...failingPolicies(policies),
    ...denying, ...denyingPolicies(policies, denying.map(p => p.name)),
    ...heldLong(semaphores), ...throttledLong(semaphores), ...unusableFiles(cluster.value), ...lostLeases(events),
    ...pauses(paused.filter(s => !heldBack(s.status)))]
  if (!found.length) return null
  const open = Boolean(route.value.query.attention)
  const shown = open ? found : found.slice(0, attentionMax)
  // Frozen semaphores have no rows of their own, and come last in the list of trouble.
  const unlistedTrouble = Math.max(0, troubled - sum(frozen.map(f => f.troubled)) - semaphores.length)
  const more = found.length - shown.length + Math.max(unlistedTrouble, pauseCount - paused.length)
  const toggle = () => setQuery({attention: open ? "" : "all"})
  return html`<ul class="attention" aria-label="What needs attention">
    ${shown.map(p => html`<li>
      <span class="name"><strong><${Name} of=${p.name} /></strong><${Tag} icon=${p.icon ?? "warn"} kind="warn">${p.tag}<//></span>
      <span class="text">${p.text} <a href=${p.to}>${p.toText}</a></span>
      ${p.since && html`<small>since ${clock(p.since)}</small>`}</li>`)}
    ${found.length > attentionMax && html`<li><span class="text">${more > 0 && `And ${count(more)} more. `}
      <button class="link" aria-expanded=${open} onClick=${toggle}>${open ? "Show fewer" : "Show all"}</button></span></li>`}
  </ul>`
}
