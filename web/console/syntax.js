// How forms write numbers, budgets and lists of names, and how a suggested command writes a name. Numbers and budgets
// are as on the command line, so that an example of the manual also works in a form. A test compares the two.
// The server reads rates and durations, and checks all ranges.

/** @typedef {Record<string, string | number>} Budget as the API has it */
/** @typedef {Record<string, Budget>} Budgets by name */

/** @type {(text: string, advice: string) => never} */
const refuse = (text, advice) => { throw new Error(`Cannot read “${text}”: ${advice}`) }

/**
 * integer reads 10, 2_000_000, 2e6, 5.0 or 0x10. It refuses 1.000, which depends on the country.
 * @param {string} text
 * @param {string} [advice]
 */
export function integer(text, advice = "write an integer") {
  const isWritten = /^[+-]?(\d+(_\d+)*(\.00?)?|\d+(\.\d+)?e\+?\d\d?|0x[\da-f]+|0o[0-7]+|0b[01]+)$/i.test(text.trim())
  const n = Number(text.replaceAll("_", ""))
  return isWritten && Number.isInteger(n) ? n : refuse(text, advice)
}

/** @type {Record<string, number>} */
const exponents = {k: 3, K: 3, M: 6, G: 9, T: 12}

/** @param {string} text an integer that may end in k, M, G or T */
export function amount(text) {
  const [, digits, unit] = text.trim().match(/^(\d+(?:\.\d+)?) ?([kKMGT])$/) ?? []
  return integer(unit ? `${digits}e${exponents[unit]}` : text, "write an integer such as 500 or 2M")
}

/**
 * readBudget reads "requests=500/1m,burst=20", or as a quota "daily=5M/day,zone=Asia/Tokyo". A rate without a name is for requests.
 * @param {string} text
 * @param {boolean} isQuota
 * @returns {[string, Budget]}
 */
function readBudget(text, isQuota) {
  const [first, ...options] = text.split(",")
  const [, name = isQuota ? "" : "requests", count, per] = first.match(/^(?:([^=]*)=)?([^/]+)\/(.+)$/) ?? []
  if (!name || !per) refuse(text, `write ${isQuota ? "daily=5M/day" : "5/s, or requests=500/1m,burst=20"}`)
  /** @type {Budget} */
  const budget = isQuota ? {quota: amount(count), per: per.trim()} : {rate: `${count}/${per}`}
  const known = [isQuota ? "zone" : "burst", "debt_max", "counts"]
  for (const option of options) {
    const [, written = "", value] = option.trim().match(/^([^=]*)=(.*)$/) ?? []
    const field = written.replace("-", "_")
    if (!known.includes(field) || field in budget) refuse(option, `after a comma come ${known.join("=, ")}=, each once. Each budget has its own line`)
    if (value) budget[field] = field === "zone" || field === "counts" ? value : amount(value)
  }
  return [name, budget]
}

/** @type {(name: string) => boolean} whether a budget has a name that a list of rates gives: requests, requests2 and so on */
export const isListed = name => /^requests\d*$/.test(name)

/** @type {Record<string, number>} */
const unitSeconds = {ms: 0.001, s: 1, m: 60, h: 3600, d: 86_400, w: 604_800}

/**
 * periodOf returns the seconds in the period of a rate such as 5/min or 9/1h30m. It only sorts lists, so it checks nothing.
 * @param {Budget} budget
 */
function periodOf({rate}) {
  const parts = [...String(rate).split("/")[1].toLowerCase().matchAll(/([\d.]*)\s*(ms|[smhdw])[a-z]*/g)]
  return parts.reduce((seconds, [, number, unit]) => seconds + Number(number || 1) * unitSeconds[unit], 0)
}

/**
 * addRates adds a budget for each rate of a list such as "10/s;1000/day,burst=50". From the shortest period on, they are
 * requests, requests2 and so on, and all count requests.
 * @param {Budgets} budgets
 * @param {string} list
 * @param {string[]} taken the names to skip
 */
export function addRates(budgets, list, taken) {
  const rates = list.split(";").map(item => readBudget(item.trim(), false)[1]).sort((a, b) => periodOf(a) - periodOf(b))
  if (new Set(rates.map(periodOf)).size < rates.length) refuse(list, "give each period only one rate")
  for (let number = 1; rates.length > 0; number++) {
    const name = number === 1 ? "requests" : `requests${number}`
    if (!taken.includes(name)) budgets[name] = {...number > 1 && {counts: "requests"}, ...rates.shift()}
  }
}

/** @type {(budgets: Budgets, text: string, isQuota: boolean) => void} */
function addBudget(budgets, text, isQuota) {
  if (!isQuota && /^[^=]*\/.*;/.test(text)) { // This is a list of rates, which has no name.
    if ("requests" in budgets) refuse(text, "there is already a budget requests")
    return addRates(budgets, text, Object.keys(budgets))
  }
  const [name, budget] = readBudget(text, isQuota)
  if (name in budgets) refuse(text, `there is already a budget ${name}`)
  budgets[name] = budget
}

/** @type {(text: string) => string[]} */
const lines = text => text.split("\n").map(line => line.trim()).filter(Boolean)

/**
 * readBudgets reads the four fields of a form that stand for --budget, --quota, --share-budget and --share-quota. "ops: none" is a
 * share without budgets, as permitd get shows it.
 * @param {Record<string, string>} fields
 */
export function readBudgets(fields) {
  /** @type {Budgets} */
  const budgets = Object.create(null) // A name may be any word, such as constructor.
  /** @type {Record<string, Budgets>} */
  const shares = Object.create(null)
  for (const kind of ["budgets", "quotas"]) {
    for (const line of lines(fields[kind])) addBudget(budgets, line, kind === "quotas")
    for (const line of lines(fields["share_" + kind])) {
      const [, share, text] = line.match(/^(.*):\s*([^:]*=.*|none)$/) ?? refuse(line, "write TENANT:NAME=VALUE, such as *:tokens=200k/day")
      shares[share] ??= Object.create(null)
      if (text !== "none") addBudget(shares[share], text, kind === "quotas")
    }
  }
  return {budgets, share_budgets: shares}
}

/**
 * writeBudgets returns the fields that readBudgets reads.
 * @param {{budgets?: Budgets, share_budgets?: Record<string, Budgets>}} definition
 * @param {(rate: string) => string} [writeRate]
 * @returns {Record<string, string>}
 */
export function writeBudgets({budgets = {}, share_budgets: shares = {}}, writeRate = String) {
  /** @type {Record<string, string[]>} */
  const fields = {budgets: [], quotas: [], share_budgets: [], share_quotas: []}
  const add = (/** @type {Budgets} */ of, owner = "", prefix = "") => {
    for (const [name, {rate, quota, per, ...options}] of Object.entries(of)) {
      const parts = [`${prefix}${name}=${rate ? writeRate(String(rate)) : `${quota}/${per}`}`, ...Object.entries(options).map(option => option.join("="))]
      fields[owner + (rate ? "budgets" : "quotas")].push(parts.join(","))
    }
  }
  add(budgets)
  for (const [share, own] of Object.entries(shares)) {
    add(own, "share_", share + ":")
    if (!Object.keys(own).length) fields.share_budgets.push(`${share}: none`)
  }
  return Object.fromEntries(Object.entries(fields).map(([name, list]) => [name, list.join("\n")]))
}

/** @type {(name: string) => string} puts a name in double quotes, as JSON does, if a list could misread it */
const writeName = name => /^$|^\s|\s$|[,="\n\r]/.test(name) ? JSON.stringify(name) : name

/** @type {(text: string) => string} */
function readName(text) {
  try {
    return text.startsWith('"') ? JSON.parse(text) : text
  } catch {
    return refuse(text, 'put the whole name in quotes, as in "Beta, Inc."')
  }
}

/** An item of a list may begin with a name in quotes, and then reaches to the next comma. */
const listItem = /\s*("(\\.|[^"\\])*")?[^,]*/g

/** @type {(text: string) => string[]} */
const items = text => [...text.matchAll(listItem)].map(([item]) => item.trim()).filter(Boolean)

/** @type {(names: string[]) => string} */
export const writeNames = names => names.map(writeName).join(", ")

/** @type {(text: string) => string[]} */
export const readNames = text => items(text).map(readName)

/** @type {(caps: Record<string, number>) => string} */
export const writeCaps = caps => Object.entries(caps).map(([tenant, cap]) => `${writeName(tenant)}=${cap}`).join(", ")

/** @type {(text: string) => Record<string, number>} */
export const readCaps = text => Object.fromEntries(items(text).map(item => {
  const [, tenant, cap] = item.match(/^(".*"|[^=]+?)\s*=\s*(.+)$/s) ?? refuse(item, 'write acme=25 or "Beta, Inc."=5')
  return [readName(tenant), integer(cap)]
}))

// Backslashes go outside the quotes too, because fish reads them as escapes even between single quotes.
/** @type {(word: string) => string} writes a word as POSIX shells and fish need it */
export const shellQuote = word => /^[\w./:@+,-]+$/.test(word) ? word : `'${word.replace(/['\\]/g, "'\\$&'")}'`

/** @type {(verb: string, name: string) => string} writes a command that can be pasted, whatever the name is */
export const commandFor = (verb, name) => `permitd ${verb} ${name.startsWith("-") ? "-- " : ""}${shellQuote(name)}`
