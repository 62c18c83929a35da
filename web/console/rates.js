// Rates in the unit that their user chose. A sample covers about 5 s, but more after a late tick, so each count has its own span.
import {compact, count, millis, span, sum} from "./ui.js"

/** @typedef {{at: string[], span_ms: number[]}} History as /v1/history has it */
/** @typedef {{amount: number, periodMs: number, unit: string}} Rate */

const sampleMs = 5000

/** limitMax is the limit of a semaphore that only its budgets limit. No text shows it. */
export const limitMax = 1_000_000

/** @type {(definition: Record<string, any>) => boolean} whether a semaphore is limited only by its budgets, if it has any */
export const isRateLimit = ({limit}) => limit >= limitMax

/** @type {(definition: Record<string, any>) => boolean} */
export const hasBudgets = ({budgets, share_budgets: own}) => Object.keys({...budgets, ...own}).length > 0

/**
 * readableRate writes the rates in a text as they were typed. The server moves a fraction into the period, so it has 1.5/s
 * as 1/666.666667ms. It reads both forms as the same rate with the same burst. The API keeps its form, because programs read the
 * amount as an integer.
 * @param {string} text
 */
export const readableRate = text => text.replace(/\b(\d+)\/(\d[\d.hmµ]*s)\b/g, (rate, amount, period) => {
  const periodMs = millis(period)
  for (const unit of periodMs % 1000 ? ["24h", "1h", "1m", "1s"] : []) {
    const typed = Number((amount * millis(unit) / periodMs).toFixed(3))
    const differenceMs = Math.abs(amount * millis(unit) / typed - periodMs)
    if (differenceMs < 1e-6 && Math.max(1, Math.floor(typed)) === Number(amount)) return `${typed}/${unit}`
  }
  return rate
})

/** @type {Record<string, string>} */
const unitNames = {"1s": "s", "1m": "min", "1h": "h"}

/**
 * rateOf reads the rate of a budget, such as 500/1m. A quota has none.
 * @param {{rate?: string}} [budget]
 * @returns {Rate | undefined}
 */
export function rateOf(budget) {
  if (!budget?.rate) return undefined
  const [amount, period] = readableRate(budget.rate).split("/")
  return {amount: Number(amount), periodMs: millis(period), unit: unitNames[period] ?? period}
}

/** @type {(size: number) => (amount: number) => string} chooses how to write the amounts of a budget of this size */
export const formatFor = size => size < 1e6 ? count : compact

/**
 * refills says how a budget fills up: 500/min, or 5M each day.
 * @param {{rate?: string, quota: number, per: string}} budget
 * @param {(amount: number) => string} [show] the format of the balance that stands beside the rate
 */
export function refills(budget, show) {
  const rate = rateOf(budget)
  const amount = rate?.amount ?? budget.quota
  const needsAllDigits = Number(amount.toPrecision(3)) !== amount
  const format = needsAllDigits ? count : show ?? formatFor(amount)
  return rate ? `${format(amount)}/${rate.unit}` : `${format(amount)} each ${budget.per}`
}

/** The first sample after an election may cover a few milliseconds, and its rate would dwarf the rest of a chart. */
const spanMinMs = 1000

/** @type {(history: History) => number[]} */
const spansOf = history => history.span_ms.map(span => Math.max(spanMinMs, span))

/**
 * timeCovered says how far back the samples reach, such as "20 seconds" for a new semaphore or a new leader.
 * @param {History} history
 */
export function timeCovered({at}) {
  const firstToLastMs = at.length ? Date.parse(at[at.length - 1]) - Date.parse(at[0]) : 0
  const seconds = Math.round((firstToLastMs + sampleMs) / 1000)
  return seconds < 120 ? `${seconds} seconds` : `${Math.round(seconds / 60)} minutes`
}

/** @type {(recent: {grants: number[], span_ms: number[]}) => number[]} the grants a second in each step of an item of the overview */
export const grantRates = ({grants, span_ms: spans}) => grants.map((n, i) => 1000 * n / Math.max(spanMinMs, spans[i]))

/**
 * lately sums up the last minute, or the last period of a slower rate. Less than a period gives a plain count, because two grants in a minute
 * are not 120/h.
 * @param {History} history
 * @param {number[]} counts one for each sample
 * @param {Rate} [rate]
 * @returns {{during: string, value: string}}
 */
export function lately(history, counts, rate) {
  const times = history.at.map(Date.parse)
  const start = Math.max(...times) - Math.max(60_000, rate?.periodMs ?? Infinity)
  const first = times.findIndex(time => time > start + sampleMs / 2)
  const coveredMs = sum(spansOf(history).slice(first))
  const roundedMs = Math.round(coveredMs / 1000) * 1000
  const total = sum(counts.slice(first))
  return {
    during: span(roundedMs),
    value: rate && roundedMs >= rate.periodMs ? `${compact(total * rate.periodMs / coveredMs)}/${rate.unit}` : count(total),
  }
}

/**
 * rateLines turns counts into the lines of a chart, in the unit of a rate and with a line for it. Without a rate, the unit is the second.
 * Below one grant for each sample, every grant would seem to break the rate, so such a chart shows the counts themselves.
 * As a rate, one grant in a sample would read 720 an hour, beside a limit of 2 an hour.
 * @param {History} history
 * @param {{name: string, kind?: string, values: number[]}[]} lines
 * @param {Rate} [rate]
 */
export function rateLines(history, lines, rate) {
  if (rate && rate.amount * sampleMs < rate.periodMs) {
    return lines.map(line => ({...line, show: (/** @type {number} */ n) => `${count(n)} in 5 s`}))
  }
  const {periodMs, unit} = rate ?? {periodMs: 1000, unit: "s"}
  const spans = spansOf(history)
  const show = (/** @type {number} */ n) => `${compact(n)}/${unit}`
  const measured = lines.map(line => ({...line, show, values: line.values.map((n, i) => n * periodMs / spans[i])}))
  return rate ? [...measured, {name: "rate", kind: "limit", show, values: spans.map(() => rate.amount)}] : measured
}
