import {signal} from "@preact/signals"
import {FoundWaiters, Opens, showLease} from "./details.js"
import {api, heldSince, may, useAnswer} from "./live.js"
import {route, toSemaphore} from "./route.js"
import {badges, breakColumn, endsColumn} from "./semaphore.js"
import {Table} from "./table.js"
import {count, Empty, html, Name, Since, Unknown} from "./ui.js"

const all = signal(null)
const more = signal(false) // than most
const most = 10_000 // leases that are read

// read reads all pages.
async function read(wanted) {
  const leases = []
  let next = "0"
  while (next && leases.length < most) {
    const page = await api("GET", `leases?count=1000&after=${next}`)
    const at = Date.now()
    leases.push(...page.items.map(lease => ({...lease, told: at})))
    next = page.next
  }
  if (!wanted()) return
  more.value = Boolean(next)
  all.value = leases
}

const names = l => l.permits.map(p => p.semaphore)
const permits = l => l.permits.reduce((sum, p) => sum + p.weight, 0)

const columns = [
  {
    title: "Holder", class: "name at-1", sort: l => l.holder,
    cell: l => html`<${Opens} holder=${l.holder} onClick=${() => showLease(l)} />${badges(l)}`,
  },
  {
    title: "Semaphore", class: "policy at-3", width: 250, sort: l => names(l)[0],
    cell: l => html`<a href=${toSemaphore(names(l)[0])}><${Name} of=${names(l).join(", ")} /></a>`,
  },
  {title: "Permits", class: "right", width: 84, down: true, sort: permits, cell: l => count(permits(l))},
  {
    title: "Held for", class: "right at-2", width: 128, down: true, sort: l => -l.fence,
    cell: l => html`<span class="phone">held for </span><${Since} at=${heldSince(l)} />`,
  },
  endsColumn,
  {title: "From", class: "from at-4", width: 170, sort: l => l.address, cell: l => html`<${Name} of=${l.address || "–"} />`},
  {title: "Id", class: "recent", width: 160, cell: l => html`<span class="mono">${l.id}</span>`},
]
const withBreak = [...columns, breakColumn(l => names(l)[0])]

export function Leases() {
  const error = useAnswer(read, 5000)
  if (!all.value || error?.status === 403) return html`<${Unknown} state=${{error}} />`
  const {q = ""} = route.value.query
  const wanted = q.toLowerCase()
  const texts = l => [l.holder, l.id, l.address, l.principal, ...names(l)]
  const found = all.value.filter(l => texts(l).some(text => text.toLowerCase().includes(wanted)))
  const head = html`<h1>Leases</h1><p>
    ${count(all.value.length)}${more.value && " and more"} in all${q && `, ${count(found.length)} with “${q}”`}</p>`
  return html`
    <${Table} label="Leases" items=${found} id=${l => l.id} columns=${may("operate") ? withBreak : columns} order="-Held for" head=${head}
      note=${more.value && html`<p class="hint">Only these are sorted and searched. <code>permitd ps NAME</code> lists all of a semaphore.</p>`} />
    ${q && html`<${FoundWaiters} q=${q} />`}
    ${found.length === 0 && (q ? html`<${Empty} title="No lease has “${q}” in it">Holders, ids, addresses and semaphores are searched.<//>`
      : html`<${Empty} title="Nobody holds a permit">Who takes one appears here, on whichever semaphore.<//>`)}`
}
