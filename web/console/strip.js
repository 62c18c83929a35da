// Permits as marks: held, cooling, free, and over the limit. Each kind is one path, however many permits there are.
import {signal} from "@preact/signals"
import {useEffect} from "preact/hooks"
import {api, at, endsUnless, permitsOf} from "./live.js"
import {grantRates, isRateLimit, limitMax} from "./rates.js"
import {count, html, Name, span} from "./ui.js"

const oneRow = 32 // marks; up to twice as many stand in two rows, and more are a bar
const width = 254

const place = (i, n) => n <= oneRow ? [8 * i, 0, 14] : [8 * (i % oneRow), 8 * Math.floor(i / oneRow), 6]
const solid = (x, y, h) => `M${x} ${y}h6v${h}h-6z`
const outline = (x, y, h) => `M${x + 0.5} ${y + 0.5}h5v${h - 1}h-5z`
const lower = (x, y, h) => solid(x, y + h / 2, h / 2)
const triangle = (x, y, h) => `M${x} ${y}h6l-6 ${h}z`
const slash = (x, y, h) => `M${x} ${y + h}l6 -${h}`

export function Strip({name, limit, status}) {
  const {cooling, over_committed: over} = status
  const in_use = status.in_use - (status.named?.uncounted ?? 0)
  const n = limit + over
  const held = in_use - over
  const rest = over ? `${count(over)} over the limit` : `${count(status.available)} free`
  const words = `${count(in_use)} held, ${cooling ? `${count(cooling)} cooling, ` : ""}${rest}`
  if (n > 2 * oneRow) {
    const to = permits => Math.round(permits / n * width)
    return html`<svg class="strip" role="img" aria-label=${words} width=${width} height="6">
      <path class="free" d="M.5 .5h${width - 1}v5h-${width - 1}z" />
      <path class="held" d="M0 0h${to(held)}v6H0z" /><path class="held" d="M${to(held)} 3h${to(cooling)}v3h-${to(cooling)}z" />
      ${over > 0 && html`<path class="over" d="M${to(limit)} 0h${to(over)}v6h-${to(over)}z" />`}
    </svg>`
  }
  const marks = (from, to, shape, shift = 0) => {
    let d = ""
    for (let i = Math.max(0, from); i < to; i++) {
      const [x, y, h] = place(i, n)
      d += shape(x + shift, y, h)
    }
    return d
  }
  const [x, y] = place(limit, n)
  const usable = Math.min(limit, held + cooling + status.available) // the rest is disabled
  return html`<svg class="strip" role="img" aria-label=${words} data-name=${name} data-held=${in_use} width=${Math.min(n, oneRow) * 8 + 3} height="14">
    <path class="held" d=${marks(0, held, solid) + marks(held, held + cooling, lower)} />
    <path class="free" d=${marks(held, usable, outline) + marks(usable, limit, slash)} />
    ${over > 0 && html`<path class="line" d="M${x} ${y - 1}h2v16h-2z" /><path class="over" d=${marks(limit, n, triangle, 3)} />`}
  </svg>`
}

export const Legend = () => html`<span class="legend">
  <span><svg width="6" height="14"><path class="held" d=${solid(0, 0, 14)} /></svg>held</span>
  <span><svg width="6" height="14"><path class="free" d=${outline(0, 0, 14)} /><path class="held" d=${lower(0, 0, 14)} /></svg>cooling</span>
  <span><svg width="6" height="14"><path class="free" d=${outline(0, 0, 14)} /></svg>free</span>
  <span><svg width="6" height="14"><path class="free" d=${slash(0, 0, 14)} /></svg>disabled</span>
  <span><svg width="6" height="14"><path class="over" d=${triangle(0, 0, 14)} /></svg>over the limit</span>
  <span class="wide">One mark is one permit; above 64, a bar. The thin bar of a rate fills as it is used up.</span>
</span>`

// Tip names the holder of the mark under the pointer. It asks only when the pointer rests there.
const tip = signal(null)

export function Tip() {
  useEffect(() => {
    let timer
    const move = ({clientX: x, clientY: y}) => {
      clearTimeout(timer)
      tip.value = null
      timer = setTimeout(() => rest(x, y), 150)
    }
    addEventListener("pointermove", move)
    return () => {
      clearTimeout(timer)
      removeEventListener("pointermove", move)
    }
  }, [])
  if (!tip.value) return null
  const {x, y, label, lease} = tip.value
  return html`<div class="tip" role="tooltip" style=${{left: x + "px", top: y + "px"}}>
    <strong>Slot ${label}</strong> <${Name} of=${lease.holder} /><br />
    held ${span(lease.age_ms)}${lease.kept ? ", renews while its holder is connected"
      : lease.ends_in_ms !== undefined && `, ends in ${span(lease.ends_in_ms)} ${endsUnless(lease)}`}
  </div>`
}

async function rest(x, y) {
  const strip = document.elementsFromPoint(x, y).find(e => e.matches(".strip[data-name]"))
  if (!strip) return
  const {name, held} = strip.dataset
  const {left, top} = strip.getBoundingClientRect()
  const mark = Math.floor((x - left) / 8) + (y - top > 7 && held > oneRow ? oneRow : 0)
  const {items} = await api("GET", at("semaphores", name, "/leases") + "&count=100")
  const slots = items.filter(lease => !lease.cooling).flatMap(lease => permitsOf(lease, name).slots.map((slot, i) => ({
    slot, lease, label: permitsOf(lease, name).slot_names?.[i] ?? slot,
  })))
  const found = slots.sort((a, b) => a.slot - b.slot)[mark]
  if (found) tip.value = {x: Math.min(x + 8, innerWidth - 260), y: y + 16, ...found}
}

// steps draws values as steps: each holds until the next.
const steps = (values, x, y) => values.map((v, i) => `${i ? "V" : `M${x(0)} `}${y(v)}H${x(i + 1)}`).join("")

const sparkSteps = 30 // Steps of 30 s cover 15 minutes.

/**
 * Sparkline ends at the right edge, and leaves the time before its first value empty.
 * @param {{values: number[], limits?: number[]}} props
 */
function Sparkline({values, limits = []}) {
  const top = Math.max(...limits, ...values) || 1
  const unknownSteps = sparkSteps - values.length
  const x = i => (96 * (unknownSteps + i) / sparkSteps).toFixed(1)
  const y = v => (21 - 20 * v / top).toFixed(1)
  const line = steps(values, x, y)
  return html`<svg class="spark" width="96" height="22" aria-hidden="true">
    <path class="soft" d="${line}V22H${x(0)}z" /><path class="in-use" d=${line} />
    <path class="limit" d=${steps(limits, x, y)} />
  </svg>`
}

/**
 * Spark draws the last minutes of a semaphore: its permits in use, or the grants of a rate limit.
 * @param {{of: any}} props of is an item of the overview
 */
export function Spark({of: {definition, recent}}) {
  if (isRateLimit(definition)) return html`<${Sparkline} values=${grantRates(recent)} />`
  return html`<${Sparkline} values=${recent.in_use} limits=${recent.limit.includes(limitMax) ? [] : recent.limit} />`
}
