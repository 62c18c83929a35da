// The page of a semaphore: how it is, who holds its permits, who waits, and how the last minutes were.
import {useMemo, useState} from "preact/hooks"
import {Budgets} from "./budgets.js"
import {Chart} from "./chart.js"
import {toDecisions} from "./decisions.js"
import {Opens, showLease, showWaiter} from "./details.js"
import {LeaseHistory, toHistory} from "./history.js"
import {addedLimitUse, heldBack, inForce, limitFacts, limitOf, lowestBudget, namedText, noneHeldBack, Observed, ratesText, untilBelowLimit, whyWaiting} from "./limits.js"
import {api, endsUnless, heldSince, may, now, permitsOf, useAnswer, useTopic} from "./live.js"
import {breakLease, edit, mayUndeclare, pause, resize, resume, revokeLease, undeclare} from "./operate.js"
import {formatFor, hasBudgets, isRateLimit, lately, limitMax, rateLines, rateOf, refills, timeCovered} from "./rates.js"
import {link, route} from "./route.js"
import {defaults} from "./settings.js"
import {NamedSlots} from "./slots.js"
import {isList, stepsOf} from "./steps.js"
import {isListed} from "./syntax.js"
import {Table} from "./table.js"
import {Tenants} from "./tenants.js"
import {clock, compact, count, Empty, faint, html, Icon, millis, Name, Pairs, plural, Since, span, sum, Tag, Unknown, Until} from "./ui.js"

export const words = duration => span(millis(duration))

export const Marks = ({of: {status, definition}}) => html`
  ${status.denies_everybody && html`<${Tag} icon="warn">denies everybody<//>`}
  ${status.stalled && html`<${Tag} icon="warn">stalled<//>`}
  ${status.held_long && !status.stalled && html`<${Tag} icon="warn">held long<//>`}
  ${status.backoff_ms > 0 && html`<${Tag} icon="throttled">backoff<//>`}
  ${status.emptied && html`<${Tag} icon="warn">quota emptied<//>`}
  ${status.throttled && html`<${Tag} icon="throttled">throttled<//>`}
  ${definition.observe_only && html`<${Tag} icon="warn">observing<//>`}
  ${status.over_committed > 0 && !definition.observe_only && html`<${Tag} icon="over" kind="warn">${count(status.over_committed)} over<//>`}
  ${definition.paused && html`<${Tag} icon="paused" kind=${heldBack(status) ? "warn" : ""}>paused<//>`}`

/** @type {(pause?: {at: string, by?: string, reason?: string}) => object} says who has paused, when and why */
export const pauseFacts = pause => ({
  Paused: pause && html`<${Since} at=${new Date(pause.at)} ago=" ago" />${pause.by && ` by ${pause.by}`}`,
  Because: pause?.reason,
})

/** @type {(binding?: object) => unknown} */
const policy = of => of && stepsOf(of).map(({name}, i) => html`${i > 0 && ", then "}<a href=${link("policies", name)}>${name}</a>`)

/** @type {(definition: Record<string, any>) => object} the settings that the pages of a semaphore and of a template show alike */
export const settingFacts = d => ({
  ttl_max: d.ttl_max !== defaults.ttl_max && words(d.ttl_max),
  hold_max: d.hold_max !== "0s" && words(d.hold_max),
  min_hold: d.min_hold !== "0s" && words(d.min_hold),
  max_waiters: String(d.max_waiters) !== defaults.max_waiters && count(d.max_waiters),
  share_by: d.share_by,
  share_max: d.share_max > 0 && plural(d.share_max, "permit"),
  [isList(d.policy) ? "Policies" : "Policy"]: policy(d.policy),
  Shadow: policy(d.shadow),
})

/** @type {(of: {changed_at?: string, changed_by?: string, definition: {description?: string}}) => object} */
export const originFacts = of => ({
  Changed: of.changed_at && html`<${Since} at=${new Date(of.changed_at)} ago=" ago" />${of.changed_by && ` by ${of.changed_by}`}`,
  For: of.definition.description,
})

/**
 * definedBy says whose limit and rate apply. A template has its own line.
 * @param {{declared: boolean, changed_at?: string, status: {template?: string}}} semaphore
 */
function definedBy({declared, changed_at: changedAt, status}) {
  if (status.template) return undefined
  if (declared) return "an operator"
  return changedAt ? "nobody, until a request adopts it" : "its callers"
}

export const Semaphore = () => html`<${route.value.query.view === "history" ? LeaseHistory : Current} />`

function Current() {
  const {name} = route.value
  const state = useTopic("semaphore:" + name)
  const [{history, events}, setPast] = useState({})
  const stored = state.semaphores?.get(name)
  const s = stored && inForce(stored)
  useAnswer(async () => {
    const of = "?semaphore=" + encodeURIComponent(name)
    if (s) setPast({events: (await api("GET", "events" + of)).items, history: await api("GET", "history" + of)})
  }, 5000, Boolean(s))
  if (!state.semaphores) return html`<${Unknown} state=${state} />`
  if (!s) {
    return html`<${Empty} title="There is no semaphore “${name}”" heading="h1">
      It was deleted, or nobody has used it for a while. <a href=${link("")}>See all semaphores</a>, or <a href=${toHistory(name)}>who held it</a>.<//>`
  }
  const waiters = [...state.waiters.values()].sort((a, b) => a.ahead - b.ahead)
  const leases = [...state.leases.values()].filter(lease => !lease.cooling)
  const {definition: d} = s
  const isRate = isRateLimit(d) // Its callers mostly consume, so it seldom has holders or waiters.
  return html`
    <header class="title">
      <div>
        <h1><a href=${link("")}>Semaphores /</a> <${Name} of=${name} /></h1>
        <p class="answer"><${Answer} of=${s} leases=${leases} /></p>
      </div>
      ${may("operate") && html`<span class="actions">
        <button onClick=${() => d.paused ? resume(stored) : pause(stored)}>${d.paused ? "Resume grants" : "Pause grants"}</button>
        ${!d.slots && html`<button onClick=${() => resize(stored)}>Resize…</button>`}
        <button onClick=${() => edit(stored)}>Edit…</button>
        ${mayUndeclare(stored) && html`<button onClick=${() => undeclare(stored)}>Undeclare…</button>`}
      </span>`}
    </header>
    ${history && html`<${Denials} of=${history} policy=${d.policy} />`}
    ${s.status.unadopted && html`<${Unadopted} of=${s.status.unadopted} />`}
    <${Pairs} class="facts" of=${{
      ...limitFacts(d),
      "Defined by": definedBy(s),
      "Named by requests": namedText(s.status),
      "In use": addedLimitUse(s.status),
      Template: s.status.template && html`<a href=${link("", undefined, {template: s.status.template})}>${s.status.template}</a>`,
      "Disabled slots": !d.slots && d.disabled_slots?.join(", "),
      TTL: (!isRate || leases.length > 0) && words(d.ttl),
      "Usually held": !isRate && history?.usual_hold_ms && ms(history.usual_hold_ms),
      ...settingFacts(d),
      ...pauseFacts(s.status.pause),
      ...originFacts(s),
      Leases: isRate && !leases.length && html`<a href=${toHistory(name)}>Who held it before?</a>`,
    }} />
    <div class="sections">
      ${isRate && history && html`<${History} of=${history} events=${events} semaphore=${s} />`}
      ${s.status.observed && html`<${Observed} of=${s.status.observed} told=${s.told} who="Tenant" />`}
      ${(d.budgets || d.share_budgets) && html`<${Budgets} of=${s} />`}
      ${d.slots && html`<${NamedSlots} of=${stored} leases=${[...state.leases.values()]} />`}
      ${d.share_by && html`<${Tenants} of=${s} history=${history} />`}
      ${(!isRate || leases.length > 0) && html`<${Holders} of=${s} leases=${leases} usual=${history?.usual_hold_ms} />`}
      ${(!isRate || waiters.length > 0) && html`<${Line} waiters=${waiters} of=${s} />`}
      ${!isRate && history && html`<${History} of=${history} events=${events} semaphore=${s} />`}
    </div>`
}

/**
 * Unadopted warns that the waiters name another limit or rate than the semaphore has kept from an operator.
 * @param {{of: {text: string, commands?: string[]}}} props
 */
function Unadopted({of: {text, commands}}) {
  const steps = commands?.map((command, i) => html`${i > 0 && ", then "}<code>${command}</code>`)
  return html`<p class="unadopted"><${Icon} of="warn" />${` ${text}. `}
    ${steps && may("operate") && html`To let them adopt it, run ${steps}.`}</p>`
}

/**
 * Denials warns of refusals that free permits do not prevent.
 * @param {{of: {at: string[], denials: number[]}, policy?: {name: string}}} props of is the history
 */
function Denials({of: {at, denials}, policy}) {
  const last = at[denials.findLastIndex(n => n > 0)]
  return last && html`<p class="denials"><${Icon} of="warn" />
    ${` ${plural(sum(denials), "request was", "requests were")} denied ${policy ? `by ${isList(policy) ? "a" : "the"} policy, or ` : ""}`}
    as too large for the limit or a budget, the latest at about ${clock(last)}.${" "}
    ${policy && may("operate") && html`<${DecisionLinks} policy=${policy} />`}</p>`
}

/** @param {{policy: import("./steps.js").Binding}} props */
function DecisionLinks({policy}) {
  if (!isList(policy)) return html`<a href=${toDecisions(policy.name)}>See the policy's decisions</a>`
  const names = [...new Set(stepsOf(policy).map(step => step.name))]
  return html`See the decisions of ${names.map((name, i) => html`${i > 0 && " or "}<a href=${toDecisions(name)}>${name}</a>`)}.`
}

/** @type {(lease: any) => boolean} A limiter's later admission of a web request has a lease without permits. */
const hasPermits = lease => lease.permits[0].weight > 0

// Answer says in a sentence how a semaphore is.
function Answer({of, leases}) {
  const {status: st, definition: d, told} = of
  const waiting = st.waiting > 0 ? ` ${plural(st.waiting, "waits", "wait")}.` : ""
  const over = st.over_committed
  if (st.resting_ms) {
    return html`<b class="warn">No grants</b> for <${Until} at=${told + st.resting_ms} />: the nodes may have lost data, and earlier leases must
      end first.${waiting}`
  }
  if (st.awaits_save) return html`<b class="warn">No grants</b> until Redis has saved a snapshot, because it has a quota.${waiting}`
  if (d.paused && heldBack(st)) return html`<b class="warn"><${Icon} of="paused" /> Paused:${waiting}</b> Nobody gets a permit until grants are resumed.`
  if (d.paused) return html`<b>Paused.</b> ${noneHeldBack(st)} Nothing is granted here until grants are resumed.`
  if (st.denies_everybody) return html`<b class="warn">Denies everybody.</b>${waiting} All requests of the last 10 minutes were denied.`
  if (d.observe_only && !st.backoff_ms) {
    return html`<b>Only observing.</b> Its limits hold nobody back.${waiting}${st.template && " The counts are at its template."}`
  }
  if (over && !d.observe_only) return html`<b>${count(over)} over the limit.</b>${waiting} No grants ${untilBelowLimit(over)}.`
  if (st.stalled) return html`<b>Stalled.</b>${waiting} Nobody has renewed or released for a long time.`
  if (st.emptied) return html`<b class="warn">A loss of data has emptied a quota.</b>${waiting} It stays empty until a refill or its next window.`
  if (st.backoff_ms) return html`<b>Backing off</b> for <${Until} at=${told + st.backoff_ms} />, as a holder asked.${waiting}`
  if (st.disabled >= d.limit) return html`<b class="warn">All slots are disabled.</b>${waiting}`
  if (st.held_long) return html`<b>Held unusually long.</b>${waiting} The oldest holder is alive, but does not release.`
  if (st.available === 0 && addedLimitUse(st)) return html`<b>Full</b> for the requests that name a limit.${waiting}`
  if (st.available === 0) return html`<b>Full.</b>${waiting} <${NextEnd} leases=${leases.filter(hasPermits)} all=${leases.length === st.leases} />`
  if (st.throttled) {
    const cause = isListed(st.throttled) ? "the rate limit was reached" : `the budget ${st.throttled} was short`
    return html`<b>Throttled.</b>${waiting ? `${waiting} ${whyWaiting(of)}` : ` Nobody waits. Requests were refused in the last minute: ${cause}.`}`
  }
  return html`<b>${whatIsLeft(of)}</b>${waiting ? `${waiting} ${whyWaiting(of)}` : " Nobody waits."}`
}

/**
 * whatIsLeft counts the free permits, or of a rate limit the balance of its lowest budget.
 * @param {any} semaphore
 * @returns {string}
 */
function whatIsLeft(semaphore) {
  const {status: {available}, definition: d} = semaphore
  if (!isRateLimit(d)) return available === d.limit ? "Free." : `${count(available)} of ${count(d.limit)} free.`
  const budget = lowestBudget(semaphore)
  if (!budget) return hasBudgets(d) ? "Each tenant has its own budgets." : "Nothing limits it."
  const show = formatFor(budget.burst)
  return `${show(budget.balance)} of ${show(budget.burst)} ${budget.name} left.`
}

/**
 * NextEnd says when permits come back. Only a revoked lease has a certain end.
 * @param {{leases: any[], all: boolean}} props all: these are all leases of the semaphore
 */
function NextEnd({leases, all}) {
  if (!all || !leases.length) return null
  if (leases.every(l => l.kept)) return "The leases renew while their holders are connected."
  const end = l => l.told + l.ends_in_ms
  const [next] = leases.filter(l => !l.kept && l.ends_in_ms !== undefined).sort((a, b) => end(a) - end(b))
  return next && html`The next lease ends in <${Until} at=${end(next)} /> ${endsUnless(next)}.`
}

/**
 * Ends is the cell that says when a lease ends.
 * @param {{of: any}} props
 */
function Ends({of: l}) {
  if (l.cooling) return "cooling"
  if (l.kept) return html`<span title="It is renewed while its holder is connected">renews</span>`
  if (l.ends_in_ms === undefined) return html`never<span class="phone"> expires</span>`
  return html`<span class="phone">ends in </span><${Until} at=${l.told + l.ends_in_ms} />`
}

export const endsColumn = {title: "Ends in", class: "right ends at-6", width: 112, cell: l => html`<${Ends} of=${l} />`}

/**
 * Unusual warns of a lease that is held much longer than others were.
 * @param {{lease: any, usual?: number, heldLong?: boolean}} props usual is in ms, and heldLong says that the server suspects a holder
 */
function Unusual({lease, usual = Infinity, heldLong}) {
  const longest = heldLong ? 3 * usual : Math.max(60_000, 10 * usual)
  return now.value - heldSince(lease) > longest && html`<${Tag} icon="warn">usually held ${ms(usual)}<//>`
}

// Slots are columns while they fit: a block where a slot is the lease's, a dot elsewhere. More than that are numbers.
const slotsMax = 32
const pitch = n => n <= 16 ? 14 : 8

function Slots({of, n}) {
  if (n > slotsMax) return html`<span class="mono">${of.slice(0, 8).join(", ")}${of.length > 8 && "…"}</span>`
  const wide = pitch(n)
  const mark = i => of.includes(i) ? `M${i * wide} 0h${wide - 4}v14h-${wide - 4}z` : `M${(i + 0.5) * wide - 2.5} 6.5h1v1h-1z`
  return html`<svg class="slots" role="img" aria-label="Slots ${of.join(", ")}" width=${n * wide} height="14"
    viewBox="0 0 ${n * wide} 14">
    <path class="held" d=${Array.from({length: n}, (_, i) => mark(i)).join("")} /></svg>`
}

// Labels of two digits would touch, so beyond ten slots only every other slot has one.
const SlotNumbers = ({n}) => html`<span class="numbers" aria-label="Slots">
  ${Array.from({length: n}, (_, i) => html`<span>${n > 10 && i % 2 ? "" : i}</span>`)}</span>`

/** @type {(of: Record<string, any>) => unknown} what stands behind the name of a holder or waiter */
export const badges = ({share, revoked, uncollected, over_limit: over, permits}) => html`${share && html` <span class="shadow" title="Its tenant"><${Name} of=${share} /></span>`}
  ${permits[0]?.weight === 0 && html` <span class="shadow" title="It was granted within another lease">no permits</span>`}
  ${uncollected && html` <span class="shadow" title="Its client polls, and has not asked again yet">uncollected</span>`}
  ${revoked && html` <span class="shadow">revoked</span>`}${over && html` <span class="shadow">over the limit</span>`}`

const holderColumns = (name, n, named, usual, heldLong, mayBreak) => [
  {
    title: "Holder", class: "name at-1", sort: l => l.holder,
    cell: l => html`<${Opens} holder=${l.holder} onClick=${() => showLease(l)} />${badges(l)}
      ${permitsOf(l, name).uncounted && html` <span class="shadow" title="It does not count against the limit that other requests name">no limit</span>`}
      <span class="odd"><${Unusual} lease=${l} ...${{usual, heldLong}} /></span>`,
  },
  named ? {title: "Slots", class: "from at-3", width: 160, cell: l => permitsOf(l, name).slot_names?.join(", ")} : {
    title: n <= 16 ? html`<${SlotNumbers} n=${n} />` : "Slots", class: "at-3", width: n <= slotsMax ? Math.max(80, n * pitch(n) + 40) : 200,
    cell: l => html`<${Slots} of=${permitsOf(l, name).slots} n=${n} />`,
  },
  {title: "Permits", class: "right", width: 72, down: true, sort: l => permitsOf(l, name).weight, cell: l => count(permitsOf(l, name).weight)},
  {
    title: "Held for", class: "right at-2", width: 128, down: true, sort: l => -l.fence,
    cell: l => html`<span class="phone">held for </span><${Since} at=${heldSince(l)} />`,
  },
  endsColumn,
  {title: "From", class: "from at-4", width: 170, cell: l => html`<${Name} of=${l.address || "–"} />`},
  {title: "Fence", class: "fence", width: 96, cell: l => html`<span class="mono" title=${l.fence}>…${String(l.fence).slice(-4)}</span>`},
  ...mayBreak ? [breakColumn(() => name)] : [],
]

export const breakColumn = nameOf => ({
  title: "Revoke or break", unseen: true, class: "right at-5", width: 100,
  cell: l => {
    const [verb, end] = l.revoked ? ["Break", breakLease] : ["Revoke", revokeLease]
    return !l.cooling && html`<button class="small quiet" aria-label="${verb} the lease of ${l.holder}" onClick=${() => end(l, nameOf(l))}>${verb}…</button>`
  },
})

function Holders({of: {name, definition, status}, leases, usual}) {
  const slots = Math.max(definition.limit, ...leases.flatMap(l => permitsOf(l, name).slots.map(slot => slot + 1)))
  const named = Boolean(definition.slots)
  const shape = [name, slots, named, usual, status.held_long, may("operate")]
  const columns = useMemo(() => holderColumns(...shape), shape)
  const head = html`<h2>Holders</h2><p>
    ${leases.length ? `${plural(status.leases, "lease holds", "leases hold")} ${plural(status.in_use, "permit")}` : "Nobody holds a permit"}
    ${status.leases > leases.length && `, the ${leases.length} oldest are shown`}</p>
    <a href=${toHistory(name)}>Who held it before?</a>`
  return html`<section><${Table} label="Holders" items=${leases} id=${l => l.id} columns=${columns} order="-Held for" head=${head} /></section>`
}

const lineColumns = (name, numbered) => [
  {
    title: "Waiter", class: "name at-1",
    cell: w => html`<${Opens} holder=${w.holder} onClick=${() => showWaiter(w, name)} />${badges(w)}
      ${w.away && html` <span class="shadow" title="The client is gone; its place is kept">away</span>`}
      ${w.stay_ms && html` <span class="shadow" title="The client asks from time to time, and is served in its turn">polls</span>`}
      ${w.any && html` <span class="shadow" title=${`It takes only one of ${Object.keys(w.permits).join(", ")}, and waits at each`}>any</span>`}
      ${w.promoted && html` <span class="shadow" title="An operator has moved it to the front">promoted</span>`}`,
  },
  ...numbered ? [{title: "Place", cell: w => w.ahead + 1}] : [],
  {title: "Permits", cell: w => count(w.permits[name])},
  {title: "Priority", cell: w => w.priority ? (w.priority > 0 ? "+" : "") + w.priority : faint(0)},
  {
    title: "Waited", class: "at-2",
    cell: w => html`<span class="phone">waited </span><${Since} at=${w.told - w.waited_ms} />`,
  },
]

function Line({waiters, of: {name, definition, status: {available, blocked, waiting}}}) {
  const {paused, share_by: by, budgets} = definition
  const columns = useMemo(() => lineColumns(name, !by), [name, by])
  const first = waiters[0]
  if (!first) return html`<section><div class="head"><h2>Queue</h2><p>nobody waits</p></div></section>`
  const free = paused ? "grants are paused" : isRateLimit(definition) ? "grants are held back"
    : available ? `${count(available)} ${available === 1 ? "is" : "are"} free` : "none is free"
  const cost = () => count(first.cost?.[budgets?.[blocked.budget]?.counts ?? blocked.budget] ?? 1)
  const needs = blocked?.cause === "budget" ? `${cost()} ${blocked.budget === "requests" ? "from the rate limit" : `of the budget ${blocked.budget}`}`
    : first.blocked_at === name ? `${count(first.permits[name])}, ${free}` : `${first.blocked_at ?? "another semaphore"} too`
  const head = html`<h2>Queue</h2><p>${by ? "by arrival, which is not the order of service" : html`<${Name} of=${first.holder} /> needs ${needs}`}</p>`
  const turn = `The ${by} with the fewest permits is next${budgets ? "; while a budget is short, they take turns by cost" : ""}.`
  return html`<section class="compact">
    <${Table} label="Queue" items=${waiters} id=${w => w.id} columns=${columns} head=${head}
      foot=${waiting > waiters.length && html`<span>Only ${count(waiters.length)} of the ${count(waiting)} waiters are listed.
        ${" "}To find another, search for its holder or id.</span>`} />
    <p class="hint">${by ? `${turn} Each has a queue of its own.`
      : "The first in the queue waits for all its permits, and those behind it wait too. So small requests never starve a large one."} Click a waiter to see why it waits.</p>
  </section>`
}

const ms = n => n < 1000 ? `${Math.round(n)} ms` : span(n)

/**
 * Figures leads the page of a rate limit: the latest grants and refusals, beside the rate and the lowest balance.
 * @param {{of: any, semaphore: any}} props of is the history
 */
function Figures({of: history, semaphore}) {
  const {budgets, share_budgets: own} = semaphore.definition
  const lowest = lowestBudget(semaphore)
  const rate = rateOf(budgets?.requests ?? lowest ?? Object.values(own?.["*"] ?? {})[0])
  const grants = lately(history, history.grants, rate)
  const refusals = lately(history, history.refusals, rate)
  const denials = sum(history.denials) > 0 && lately(history, history.denials, rate).value
  return html`<${Pairs} class="figures" of=${{
    [`Grants, last ${grants.during}`]: grants.value,
    [`Refusals, last ${refusals.during}`]: refusals.value,
    [`Denials, last ${refusals.during}`]: denials,
    Rate: budgets?.requests ? ratesText(semaphore.definition, compact) || refills(budgets.requests, compact)
      : lowest ? `${lowest.name} ${refills(lowest, compact)}` : limitOf(semaphore.definition),
    Balance: lowest && `${compact(lowest.balance)} of ${compact(lowest.burst)} ${lowest.name} left`,
  }} />`
}

// History charts the last minutes. Of a rate limit, grants and refusals come first, and what was zero all the time is left out.
function History({of: h, events, semaphore}) {
  const isRate = isRateLimit(semaphore.definition)
  const at = useMemo(() => h.at.map(t => new Date(t).getTime()), [h]) // the same as long as nothing has changed
  const changed = h.limit.findLastIndex((limit, i) => i > 0 && limit !== h.limit[i - 1])
  const by = events.findLast(e => e.type.startsWith("semaphore_") && new Date(e.at) <= at[changed])?.by
  const limits = h.limit.map(limit => limit < limitMax ? limit : null)
  const limitTexts = limits.map(limit => limit ?? "none")
  const note = {at: at[changed], text: `${clock(at[changed]).slice(0, 5)} limit ${limitTexts[changed - 1]} to ${limitTexts[changed]}${by ? ", " + by : ""}`}
  const denied = sum(h.denials ?? [])
  const onlyConsumed = isRate && sum(h.in_use) + sum(h.waiting) === 0
  const columns = {
    ...!onlyConsumed && {"In use": h.in_use, Limit: limitTexts, Waiting: h.waiting, "Longest wait": h.oldest_wait_ms.map(ms)},
    Grants: h.grants, Refusals: h.refusals, ...denied > 0 && {Denials: h.denials},
    "Wait p50": h.wait_p50_ms.map(ms), p99: h.wait_p99_ms.map(ms), ...h.cost,
  }
  const limit = limits.at(-1) ? [{name: "limit", values: limits, kind: "limit"}] : []
  const covered = timeCovered(h)
  const said = isRate ? `In the last ${covered} ${count(sum(h.grants))} requests were granted and ${count(sum(h.refusals) + denied)} refused.`
    : `In the last ${covered} up to ${Math.max(...h.in_use)} permits were in use and up to ${Math.max(...h.waiting)} requests waited.`
  const linesOf = (budget, ...lines) => rateLines(h, lines, rateOf(semaphore.definition.budgets?.[budget]))
  const refusals = {name: "refusals", values: h.refusals, kind: sum(h.refusals) ? "warning" : "dotted"}
  const decisions = linesOf("requests", {name: "grants", values: h.grants, kind: "area"}, refusals)
  const costs = Object.entries(h.cost ?? {}).filter(([name, values]) => name !== "requests" || sum(values) > 1.1 * sum(h.grants)) // It would repeat the grants.
  const charts = [
    isRate && {height: 150, lines: decisions},
    {height: isRate ? 80 : 190, notes: changed > 0 ? [note] : [], lines: [{name: "in use", values: h.in_use, kind: "area"}, ...limit]},
    {height: 56, lines: [{name: "waiting", values: h.waiting, kind: "dotted"}]},
    {height: 56, lines: [{name: "longest wait", values: h.oldest_wait_ms, show: ms}]},
    !isRate && {height: 56, lines: decisions},
    denied > 0 && {height: 56, lines: linesOf("requests", {name: "denials", values: h.denials, kind: "warning"})},
    ...costs.map(([name, values]) => ({height: 56, lines: linesOf(name, {name, values, kind: "area"})})),
    (!isRate || h.wait_p99_ms.some(n => n >= 1)) &&
      {height: 56, lines: [{name: "wait p99", values: h.wait_p99_ms, show: ms}, {name: "p50", values: h.wait_p50_ms, kind: "dotted", show: ms}]},
  ].filter((chart, i) => chart && (!isRate || i === 0 || chart.lines[0].values.some(n => n > 0)))
  return html`<section>
    <div class="head"><h2>Last ${covered}</h2></div>
    ${isRate && html`<${Figures} of=${h} semaphore=${semaphore} />`}
    <figure aria-label=${said}>
      ${charts.map(({height, lines, notes}, i) => {
        const times = i === charts.length - 1 // The last chart has the axis. A Chart cannot change its shape, so the key has all of that.
        return html`<${Chart} key=${[times, height, ...lines.map(line => line.name + line.kind)].join()} height=${height + (times ? 24 : 0)} ...${{at, lines, notes, times}} />`
      })}
    </figure>
    <details><summary>Values as a table</summary><div class="values" tabindex="0"><table>
      <thead><tr><th>Time</th>${Object.keys(columns).map(title => html`<th>${title}</th>`)}</tr></thead>
      <tbody>${at.map((t, i) => html`<tr>
        <td>${clock(t)}</td>${Object.values(columns).map(values => html`<td>${values[i]}</td>`)}</tr>`).reverse()}</tbody>
    </table></div></details>
  </section>`
}
