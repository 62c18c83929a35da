// Tables whose rows change all the time without getting in the way: while the pointer or the focus is in one, its order holds still.
import {Component} from "preact"
import {useRef, useState} from "preact/hooks"
import {dialogs} from "./dialog.js"
import {route, setQuery} from "./route.js"
import {count, html, utc} from "./ui.js"

export const pageSize = 60

// Row is drawn again only when its item, its columns or the time zone have changed.
class Row extends Component {
  shouldComponentUpdate(next) {
    return next.item !== this.props.item || next.columns !== this.props.columns || next.utc !== this.props.utc
  }

  render({item, columns}) {
    return html`<tr role="row">${columns.map(c => html`<td role="cell" class=${c.class}>${c.cell(item)}</td>`)}</tr>`
  }
}

const {compare: alphabetic} = new Intl.Collator("en", {numeric: true}) // localeCompare took a second for 10,000 rows
const compare = (a, b) => typeof a === "string" ? alphabetic(a, b) : a - b

/** @type {(ids: unknown[]) => string[]} numbers the ids that repeat, so that no row can take the place of another */
function uniqueKeys(ids) {
  const repeats = new Map()
  return ids.map(id => `${repeats.set(id, (repeats.get(id) ?? 0) + 1).get(id)} ${id}`)
}

// Table shows items in columns: {title, cell, class, width, sort}. sort is the value to sort by, the largest first where down is set. The
// columns must be the same array each time. head stands above the table, the children on its right, and foot below.
// note stands between the head and the table.
// With paged, {sort, from, total, setFrom}, the items are one page that the server has sorted.
export function Table({label, items, columns, id = item => item.name, order = "", head, note, foot, paged, children}) {
  const sort = paged?.sort ?? route.value.query.sort ?? order
  const held = useRef({pointer: false, focus: false, keys: []}).current
  const [from, setOwnFrom] = useState(0)
  const setFrom = paged?.setFrom ?? setOwnFrom
  const [, redraw] = useState(0)
  const hold = change => {
    Object.assign(held, change)
    redraw(n => n + 1)
  }

  const column = columns.find(c => c.sort && c.title === sort.replace(/^-/, ""))
  const sign = sort.startsWith("-") ? -1 : 1
  let rows = items
  if (column && !paged) {
    const values = new Map(items.map(item => [item, column.sort(item)]))
    rows = items.toSorted((a, b) => sign * compare(values.get(a), values.get(b)) || compare(id(a), id(b)))
  }
  const sorted = uniqueKeys(rows.map(id))
  let moved = 0
  if ((held.pointer || held.focus || dialogs.value.length) && held.sort === sort) {
    const byKey = new Map(rows.map((item, i) => [sorted[i], item]))
    const known = new Set(held.keys)
    held.keys = [...held.keys.filter(key => byKey.has(key)), ...sorted.filter(key => !known.has(key))]
    rows = held.keys.map(key => byKey.get(key))
    moved = sorted.filter((key, i) => held.keys[i] !== key).length
  } else {
    Object.assign(held, {keys: sorted, sort})
  }
  const total = paged?.total ?? rows.length
  const first = paged?.from ?? Math.min(from, Math.max(0, Math.ceil(rows.length / pageSize) - 1) * pageSize)
  const last = Math.min(first + (paged ? rows.length : pageSize), total) // The server shortens a page of large items.

  const by = c => {
    const ways = c.down ? ["-" + c.title, c.title] : [c.title, "-" + c.title]
    setQuery({sort: ways.find(way => way !== sort), from: ""})
  }
  const arrows = event => {
    const step = {ArrowDown: 1, ArrowUp: -1}[event.key]
    if (!step || !event.target.closest("tbody")) return
    event.preventDefault()
    const links = [...event.currentTarget.querySelectorAll("tbody .row")]
    const at = links.indexOf(event.target.closest("tr").querySelector(".row"))
    links[at + step]?.focus()
  }

  const header = c => {
    const sorted = c === column && (sign > 0 ? "ascending" : "descending")
    const arrow = {ascending: " ↑", descending: " ↓"}[sorted]
    return html`<th role="columnheader" class=${c.class} style=${c.width && {width: c.width + "px"}} aria-sort=${sorted || undefined}>
      ${c.sort ? html`<button class="sort" onClick=${() => by(c)}>${c.title}${arrow}</button>`
        : c.unseen ? html`<span class="unseen">${c.title}</span>` : c.title}</th>`
  }

  return html`
    <div class="head">${head}
      <span class="actions">
        ${moved > 0 && html`<button class="small" onClick=${() => hold({keys: [], sort: null})}>${count(moved)} moved: sort again</button>`}
        ${children}
      </span>
    </div>
    ${note}
    <table role="table" aria-label=${label} onKeyDown=${arrows}
      onPointerEnter=${e => e.pointerType === "mouse" && hold({pointer: true})} onPointerLeave=${() => hold({pointer: false})}
      onFocusIn=${() => hold({focus: true})} onFocusOut=${e => e.currentTarget.contains(e.relatedTarget) || hold({focus: false})}>
      <thead role="rowgroup"><tr role="row">${columns.map(header)}</tr></thead>
      <tbody role="rowgroup">${(paged ? rows : rows.slice(first, last)).map((item, i) => html`
        <${Row} key=${held.keys[paged ? i : first + i]} utc=${utc.value} ...${{item, columns}} />`)}</tbody>
    </table>
    ${(foot || first > 0 || last < total) && html`<div class="foot">${foot}
      <span class="actions">
        ${first > 0 && html`<button class="plain" onClick=${() => setFrom(Math.max(0, first - pageSize))}>Previous</button>`}
        ${total > 1 && `${count(first + 1)}–${count(last)} of ${count(total)}`}
        ${last < total && html`<button class="plain" onClick=${() => setFrom(last)}>Next</button>`}
      </span>
    </div>`}`
}
