// Who held a semaphore when: a timeline with a row for each slot, and the same leases as a table.
import {useState} from "preact/hooks"
import {api, at, useAnswer} from "./live.js"
import {link, route, setQuery, toSemaphore} from "./route.js"
import {Table} from "./table.js"
import {clock, count, Empty, exact, faint, html, Name, plural, sentence, span, Tag, utc, withCode} from "./ui.js"

/** @typedef {{items: any[], next: ?string, complete_since: string, gaps: {from: string, to: string}[], stored: boolean, from: number, to: number}} Past */

/** @type {Record<string, number>} milliseconds */
const ranges = {"10s": 10_000, "1m": 60_000, "15m": 900_000, "1h": 3600_000, "6h": 21_600_000, "24h": 86_400_000, "168h": 604_800_000}
const rowsMax = 64
const barsMax = 4000

/** @type {(name: string) => string} */
export const toHistory = name => link("semaphores", name, {view: "history"})

/** @type {(ms: number) => string} */
const length = ms => ms < 1000 ? `${ms} ms` : span(ms)
/** @type {(time: number | string) => string} */
export const day = time => new Date(time).toLocaleDateString("en-GB", {timeZone: utc.value ? "UTC" : undefined, day: "numeric", month: "short"})
/** @type {(lease: any) => boolean} */
const lost = l => l.revoked || ["expired", "broken", "deleted"].includes(l.outcome)
/** @type {(lease: any) => string} */
const outcome = l => l.outcome + (l.revoked ? ", revoked" : "") + (l.reason ? ": " + l.reason : "")
/** @type {(time: number) => string} the value of a datetime-local input */
const inputTime = time => new Date(time - (utc.value ? 0 : new Date(time).getTimezoneOffset() * 60_000)).toISOString().slice(0, 19)

/** @type {{title: string, class: string, width?: number, cell: (lease: any) => unknown}[]} */
const columns = [
  {
    title: "Holder", class: "name at-1",
    cell: l => html`<span title="${l.principal}${l.address && ` from ${l.address}`}, lease ${l.id}, fence ${l.fence}"><${Name} of=${l.holder} /></span>
      ${l.share && html` <span class="shadow" title="Its tenant"><${Name} of=${l.share} /></span>`}`,
  },
  {title: "Slots", class: "from at-3", width: 200, cell: l => html`<${Name} of=${(l.slot_names ?? l.slots).join(", ") || "no permits"} />`},
  {title: "Granted", class: "at-2", width: 160, cell: l => html`<time title=${exact(l.granted_at)}>${day(l.granted_at)} ${clock(l.granted_at)}</time>`},
  {title: "Waited", class: "right", width: 104, cell: l => l.waited_ms ? length(l.waited_ms) : faint(0)},
  {
    title: "Held for", class: "right at-5", width: 112,
    cell: l => html`<span class="phone">held for </span>${length(l.held_ms)}`,
  },
  {title: "Outcome", class: "at-4", width: 240, cell: l => lost(l) ? html`<${Tag} icon="warn"><${Name} of=${outcome(l)} /><//>` : outcome(l)},
  {title: "Cost", class: "from", width: 150, cell: l => Object.entries(l.cost ?? {}).map(([of, n]) => `${count(n)} ${of}`).join(", ") || faint("–")},
]

/** LeaseHistory is the page. The address has its range, and its end unless that is now. */
export function LeaseHistory() {
  const {name, query} = route.value
  const range = Object.hasOwn(ranges, query.range) ? query.range : "1h"
  const until = Date.parse(query.until)
  const width = ranges[range]
  const [{past, error}, setAnswer] = useState(/** @type {{past?: Past, error?: string}} */ ({}))
  useAnswer(async (/** @type {() => boolean} */ wanted) => {
    const times = until ? `since=${new Date(until - width).toISOString()}&until=${new Date(until).toISOString()}` : "since=" + range
    const answer = await api("GET", `${at("semaphores", name, "/history")}&count=1000&${times}`).then(page => {
      const to = until || Date.parse(page.now)
      return {past: {...page, from: to - width, to}}
    }, failure => ({error: failure.message}))
    if (wanted()) setAnswer(answer)
  }, 5000, `${name} ${range} ${until}`)
  /** @type {(time: number) => void} */
  const endAt = time => setQuery({until: time < Date.now() ? new Date(time).toISOString() : ""})
  /** @type {(event: any) => void} */
  const typed = event => endAt(Date.parse(event.target.value + (utc.value ? "Z" : "")))
  return html`
    <header class="title">
      <h1><a href=${link("")}>Semaphores /</a> <a href=${toSemaphore(name)}><${Name} of=${name} /> /</a> History</h1>
    </header>
    <div class="period">
      <label>Show <select name="range" value=${range} onChange=${(/** @type {any} */ event) => setQuery({range: event.target.value})}>
        ${Object.entries(ranges).map(([value, ms]) => html`<option value=${value}>${span(ms).replace(" 0 h", "")}</option>`)}</select></label>
      <label>until <input type="datetime-local" step="1" key=${`${until} ${utc.value}`} defaultValue=${until ? inputTime(until) : ""}
        onBlur=${typed} onKeyDown=${(/** @type {KeyboardEvent} */ event) => { if (event.key === "Enter") typed(event) }} /></label>
      <button onClick=${() => endAt((until || Date.now()) - width)}>Earlier</button>
      <button disabled=${!until} onClick=${() => endAt(until + width)}>Later</button>
      <button disabled=${!until} onClick=${() => endAt(Infinity)}>Now</button>
    </div>
    ${error && html`<${Empty} title="The history cannot be read">${withCode(sentence(error))}<//>`}
    ${past && html`<${Leases} of=${past} />`}`
}

/** @param {{of: Past}} props */
function Leases({of: past}) {
  const notes = [
    `The history is complete since ${exact(past.complete_since)}.`,
    ...past.gaps.map(gap => `Leases that ended from ${exact(gap.from)} to ${exact(gap.to)} may be missing.`),
    past.stored ? "" : "New entries will not survive a restart: a node is low on memory.",
  ].join(" ")
  if (!past.items.length) return html`<${Empty} title="No lease is on record for this time">${notes}<//>`
  const head = html`<h2>Leases</h2><p>${plural(past.items.length, "entry", "entries")}, the latest first</p>`
  return html`
    <${Timeline} of=${past} />
    <p class="foot">${past.next && "Only the latest 1,000 leases are shown: choose a shorter time. "}${notes} Hatched times may lack leases.</p>
    <section><${Table} label="Leases" items=${past.items} id=${(/** @type {any} */ l) => `${l.id} ${l.slots[0]}`} columns=${columns} head=${head} /></section>`
}

/** @param {{of: Past}} props */
function Timeline({of: {items, next, gaps, complete_since: complete, from, to}}) {
  /** @type {Map<number, {name: string, leases: any[]}>} */
  const slots = new Map()
  for (const l of items) {
    for (const [i, slot] of l.slots.slice(0, rowsMax + 1).entries()) {
      if (!slots.has(slot)) slots.set(slot, {name: l.slot_names?.[i] ?? `slot ${slot}`, leases: []})
      slots.get(slot)?.leases.push(l)
    }
  }
  let bars = 0
  const rows = [...slots].sort(([a], [b]) => a - b).filter(([, row], i) => i < rowsMax && (bars += row.leases.length) <= barsMax)
  /** @type {(time: number) => number} */
  const percent = time => Math.min(100, Math.max(0, 100 * (time - from) / (to - from)))
  /** @type {(start: number, end: number) => object} */
  const place = (start, end) => ({right: 100 - percent(end) + "%", width: percent(end) - percent(start) + "%"})
  const known = Math.max(Date.parse(complete), next ? Date.parse(items.at(-1).granted_at) : 0)
  const unknown = [[from, known], ...gaps.map(gap => [Date.parse(gap.from), Date.parse(gap.to)])]
  /** @type {(lease: any) => unknown} */
  const bar = l => {
    const start = Date.parse(l.granted_at)
    const end = start + l.held_ms
    return html`<span class=${lost(l) ? "lost" : l.ended_at ? "ended" : "open"} style=${place(start, end)}
      title="${l.holder}: ${exact(start)}, ${length(l.held_ms)}, ${outcome(l)}">${percent(end) - percent(start) > 3 && l.holder}</span>`
  }
  return html`<div class="timeline" role="img" aria-label="The leases of the table below, by slot and time">
    ${rows.map(([, row]) => html`<${Name} of=${row.name} /><div class="track">
      ${unknown.map(([start, end]) => html`<i style=${place(start, end)} />`)}${row.leases.map(bar)}</div>`)}
    <div class="ticks">${[0, 1, 2, 3, 4].map(i => from + i * (to - from) / 4).map(t => html`<time>${clock(t)}<br />${day(t)}</time>`)}</div>
  </div>
  ${rows.length < slots.size && html`<p class="foot">Only the first ${plural(rows.length, "slot")} are drawn.</p>`}`
}
