// What a policy has decided, and what it would decide: its log, and a form that asks it about any request.
import {useEffect, useState} from "preact/hooks"
import {escapeControls} from "./bidi.js"
import {api, at, useAnswer} from "./live.js"
import {limitMax} from "./rates.js"
import {link, route} from "./route.js"
import {bindingOf} from "./steps.js"
import {commandFor} from "./syntax.js"
import {clock, count, exact, Field, html, micros, Name, Pairs, plural, Tag} from "./ui.js"

/** @param {string} sha the SHA-256 of a version */
export const short = sha => sha.slice(0, 8) // A command needs at least 8 digits.

/** @param {{semaphore: string, template?: boolean}} user an item of a policy's used_by */
export const pathOf = ({semaphore, template}) => at(template ? "templates" : "semaphores", semaphore)

/** @param {{value?: string}} props the text to begin with; an input would drop its line breaks */
export const Configuration = ({value = ""}) => html`<label class="field config"><span>Configuration</span>
  <textarea name="config" class="mono" rows="4" spellcheck=${false} defaultValue=${value}></textarea></label>`

/** @param {any} answer of a policy */
export function verdict({decision, fault, reason, refused, weight, priority, ttl_ms, cost = {}}) {
  if (fault) return `fails: ${fault.kind}`
  if (decision === "deny") return reason ? `denied: ${reason}` : "denied"
  return (refused ? "refused: " : "") + plural(weight, "permit") + (priority ? `, priority ${priority}` : "") + (ttl_ms ? `, TTL ${ttl_ms / 1000} s` : "") +
    Object.entries(cost).map(([budget, n]) => `, costs ${count(n)} ${budget}`).join("")
}

/** @param {any} answer of a policy, which is shown with all that explains it */
function explained(answer) {
  const {decision, reason, fault, refused, warnings = []} = answer
  const logs = /** @type {{text: string}[]} */ (answer.logs ?? []).map(line => line.text).filter(text => text !== fault?.detail)
  const notes = [decision !== "deny" && reason, fault?.detail, refused, ...logs, ...warnings].filter(Boolean)
  const words = decision === "deny" && reason ? ["denied: ", reason] : verdict(answer) // The reason keeps its own direction.
  return html`${fault ? html`<${Tag} icon="bad">${verdict(answer)}<//>` : html`<b>${words}</b>`}
    ${notes.length > 0 && html`<p class="mono output">${notes.map((note, i) => [i > 0 && "\n", note])}</p>`}`
}

/** @param {Record<string, string | number>} [pairs] */
const formatPairs = (pairs = {}) => escapeControls(Object.entries(pairs).map(pair => pair.join("=")).join(" "))

/** @param {string} text such as "tier=gold rows=5" */
const parsePairs = text => text.split(/[,\s]+/).filter(Boolean).map(pair => pair.split(/=(.*)/s, 2))

/** @param {string} name of a policy */
export const toDecisions = name => link("policies", name, {view: "decisions"})

const filters = {All: "", Denials: "&denials=true", Faults: "&faults=true", Differences: "&differences=true"}
const entriesAtFirst = 5
const entriesMax = 100

/** @param {{name: string, onTry: (request: any) => void}} props the name of the policy, and what takes the request of an entry */
function Log({name, onTry}) {
  const [filter, setFilter] = useState("")
  const [size, setSize] = useState(entriesAtFirst)
  const [page, setPage] = useState(/** @type {{items?: any[], next?: string, error?: string}} */ ({}))
  const path = at("policies", name, "/decisions") + `&count=${size}${filter}`
  useAnswer(async (/** @type {() => boolean} */ wanted) => {
    const answer = await api("GET", path).catch(error => ({error: error.message}))
    if (wanted()) setPage(answer)
  }, 2000, path)
  useEffect(() => {
    if (page.items && route.value.query.view === "decisions") document.getElementById("decisions")?.scrollIntoView()
  }, [Boolean(page.items)])
  return html`<section id="decisions">
    <div class="head"><h2>Decisions of ${name}</h2><p>the newest first</p></div>
    <div class="tabs"><div role="tablist" aria-label="Kinds of decisions">${Object.entries(filters).map(([title, query]) => html`
      <button role="tab" class="plain" aria-selected=${query === filter} onClick=${() => setFilter(query)}>${title}</button>`)}</div></div>
    <ul class="decisions">${page.items?.map(entry => html`<${Entry} key=${entry.id} entry=${entry} onTry=${onTry} />`)}</ul>
    ${!page.items?.length && html`<p class="hint">${page.error ?? (page.items && "None yet. The log starts empty after a restart or a failover.")}</p>`}
    ${page.next && (size < entriesMax ? html`<button class="plain" onClick=${() => setSize(entriesMax)}>Show more</button>`
      : html`<p class="hint">For older entries, run <code>${commandFor("policy log", name)}</code>.</p>`)}
  </section>`
}

/** @param {{entry: any, onTry: (request: any) => void}} props */
function Entry({entry: {id, request, answer, shadow, enforced, on_fault}, onTry}) {
  const {time, semaphore, holder, client, version, requested, available, limit, waiting = 0, attributes, cost} = request
  return html`<li>
    <div class="head"><p><time title=${exact(time)}>${clock(time)}</time> <${Name} of=${holder || client || "–"} /> on <${Name} of=${semaphore} />,
      version ${short(version)}${shadow && " as a shadow"}${answer.evaluate_ns > 0 && `, ${micros(answer.evaluate_ns)}`}</p>
      <span class="actions"><button class="small" aria-label="Try decision ${id}" onClick=${() => onTry(request)}>Try</button></span></div>
    <${Pairs} of=${{
      Request: [
        plural(requested, "permit"),
        Object.entries(attributes ?? {}).map(([key, value]) => [" ", key, "=", value]), // Each text is isolated by itself.
        ` (${limit < limitMax ? `${available} of ${limit} free, ` : ""}${waiting} waiting)`,
      ],
      Cost: formatPairs(cost),
      Answer: explained(answer),
      "On fault": on_fault,
      Enforced: enforced && verdict(enforced),
    }} /></li>`
}

/**
 * Asks some versions of a policy about a request that nobody makes. What the form does not show, such as the time, comes from start.
 * @param {{policy: any, versions: string[], start: any}} props
 */
function Trial({policy, versions, start}) {
  const [answers, setAnswers] = useState({})
  /** @param {SubmitEvent} event */
  const ask = async event => {
    event.preventDefault()
    const form = new FormData(/** @type {HTMLFormElement} */ (event.target))
    const {attributes, cost, holder, config, ...numbers} = /** @type {Record<string, string>} */ (Object.fromEntries(form))
    const question = {...start, holder, config, cost: Object.fromEntries(parsePairs(cost).map(([budget, n]) => [budget, Number(n)]))}
    if (Object.values(question.cost).some(Number.isNaN)) return setAnswers({Cost: "Write it as BUDGET=NUMBER, such as tokens=800."})
    // Logged values can contain spaces and commas, so they are parsed only after an edit. An input drops line breaks.
    if (attributes !== formatPairs(start.attributes).replace(/[\r\n]/g, "")) {
      const pairs = parsePairs(attributes)
      if (pairs.some(([key, value]) => value === undefined || key.startsWith("{"))) {
        return setAnswers({Attributes: "Write them as KEY=VALUE, such as tier=gold rows=5."})
      }
      question.attributes = Object.fromEntries(pairs)
    }
    for (const [name, text] of Object.entries(numbers)) question[name] = text ? Number(text) : undefined
    setAnswers(Object.fromEntries(await Promise.all([...new Set([start.version ?? versions[0], ...versions])].map(async version => {
      const answer = api("POST", at("policies", policy.name, "/evaluate"), {...question, version})
      return [policy.builtin ? "Answer" : short(version), await answer.then(explained, error => error.message)]
    }))))
  }
  const origin = start.time ? `as on ${start.semaphore} at ${clock(start.time)}; ` : start.semaphore && `as on ${start.semaphore}; `
  return html`<div class="head"><h2>Try ${policy.name} with values</h2><p>${origin}nobody gets a permit</p></div>
    <form class="trial" onSubmit=${ask}>
      <${Field} name="requested" label="Permits" type="number" min="1" defaultValue=${start.requested ?? 1} />
      ${start.limit !== limitMax && html`
        <${Field} name="limit" label="Limit" type="number" min="1" defaultValue=${start.limit ?? 10} />
        <${Field} name="available" label="Free" type="number" min="0" placeholder="all" defaultValue=${start.available} />`}
      <${Field} name="waiting" label="Waiting" type="number" min="0" placeholder="0" defaultValue=${start.waiting} />
      <${Field} name="holder" label="Holder" defaultValue=${start.holder} />
      <${Field} name="cost" label="Cost" placeholder="tokens=800" defaultValue=${formatPairs(start.cost)} />
      <${Field} name="attributes" label="Attributes" placeholder="tier=gold" defaultValue=${formatPairs(start.attributes)} />
      <${Configuration} value=${start.config} />
      <button>Ask the policy</button>
    </form>
    <div role="status"><${Pairs} of=${answers} /></div>`
}

/**
 * Shows a policy's log and its trial. The trial starts from a logged request, else from the first binding, else from a built-in example.
 * @param {{policy: any, versions: string[]}} props versions are those that the trial asks
 */
export function Decisions({policy, versions}) {
  const [logged, setLogged] = useState()
  const [bound, setBound] = useState({})
  const [user] = policy.used_by
  useAnswer(async (/** @type {() => boolean} */ wanted) => {
    const {definition: d} = user ? await api("GET", pathOf(user)) : {definition: null}
    if (wanted()) setBound(d ? {semaphore: user.semaphore, limit: d.limit, config: bindingOf(d, user)?.config} : {})
  }, 5000, JSON.stringify(user))
  useEffect(() => {
    if (logged) document.getElementById("trial")?.scrollIntoView()
  }, [logged])
  const start = logged ?? {attributes: policy.builtin?.attributes, config: policy.builtin?.config, ...bound}
  return html`<${Log} name=${policy.name} onTry=${setLogged} />
    <section id="trial"><${Trial} key=${JSON.stringify(logged)} policy=${policy} versions=${versions} start=${start} /></section>`
}
