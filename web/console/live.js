// What the console knows of the server: the connection, the topics it watches, and requests to the API.
import {computed, effect, signal} from "@preact/signals"
import {useEffect, useState} from "preact/hooks"
import {Permitd} from "./permitd.js"

export const connection = signal({}) // connected, version, principal, scopes; or error and retryMs; since: when that began
export const paused = signal(false)
const away = signal(false) // nobody has seen this tab for a while
export const live = computed(() => Boolean(connection.value.connected) && !paused.value)
export const now = signal(Date.now()) // stands still with what is shown
export const may = scope => connection.value.scopes?.includes(scope)

/** cluster has the last answer of /v1/nodes as nodes, and the error if a later request has failed. */
export const cluster = signal(/** @type {{nodes?: any, error?: any}} */ ({}))
/** @type {(nodes: {items: {state: string}[]}) => number} */
export const nodesUp = ({items}) => items.filter(n => n.state === "up").length
export const quorumLost = computed(() => {
  const {nodes, error} = cluster.value
  return Boolean(nodes) && !error && nodesUp(nodes) < nodes.quorum
})

export const client = new Permitd(".", {
  token: () => sessionStorage.token,
  onConnection: c => {
    const before = connection.value
    const since = c.connected === before.connected ? before.since : Date.now()
    connection.value = {...before, error: undefined, ...c, since}
  },
})

setInterval(() => {
  if (live.value || quorumLost.value && !paused.value) now.value = Date.now()
}, 1000)

let leaving
document.addEventListener("visibilitychange", () => {
  clearTimeout(leaving)
  if (document.hidden) leaving = setTimeout(() => away.value = true, 30_000)
  else away.value = false
})

const keys = {semaphores: "name", policies: "name", leases: "id", waiters: "id", events: "id"}
const topics = new Map() // what was last told of each topic, also of those that nobody watches any more

const topic = name => topics.get(name) ?? topics.set(name, signal({})).get(name)

// useTopic watches a topic as long as a component shows it. What it returns has a Map for each list that the topic consists of, whose
// items know when they were told; it is empty before the first answer, and has the error if that is a refusal.
export function useTopic(name) {
  useEffect(() => effect(() => {
    if (paused.value || away.value) return
    const state = topic(name)
    return client.watch(name, m => state.value = merge(state.peek(), m), error => state.value = {error})
  }), [name])
  return topic(name).value
}

function merge(old, m) {
  const at = Date.now()
  const state = {at, nodes: m.nodes ?? old.nodes}
  for (const [list, key] of Object.entries(keys)) {
    const items = state[list] = new Map(m.full ? [] : old[list])
    for (const gone of m.gone ?? []) items.delete(gone)
    for (const item of m[list] ?? []) items.set(item[key], Object.assign(item, {told: at}))
  }
  for (const {id} of m.leases ?? []) state.waiters.delete(id) // it has what it waited for
  return state
}

// What the server tells in milliseconds, as times of this machine's clock.
export const waitingSince = semaphore => semaphore.told - semaphore.status.oldest_wait_ms
export const heldSince = lease => lease.told - lease.age_ms

/** @type {(lease: {revoked?: boolean, uncollected?: boolean}) => string} the words after "ends in 5 s" */
export const endsUnless = ({revoked, uncollected}) => revoked ? "at the latest" : `unless it is ${uncollected ? "collected" : "renewed"}`

export const permitsOf = (lease, semaphore) => lease.permits.find(p => p.semaphore === semaphore)

// at is the path of a semaphore or policy. Its name stands in the query: some proxies decode those in paths, and browsers take .. away.
export const at = (list, name, below = "") => `${list}/-${below}?name=${encodeURIComponent(name)}`

/** unshownWarnings has the warnings about changes, until the dialog that has made those changes shows them. */
export const unshownWarnings = new Set(/** @type {string[]} */ ([]))

// api asks the server, and throws what it answers if it refuses. If the result of a change is unknown, the error has may_be_applied.
export async function api(method, path, body, headers = {}) {
  if (sessionStorage.token) headers.Authorization = "Bearer " + sessionStorage.token
  const isUpload = body instanceof Blob
  if (isUpload) headers["Content-Type"] = "application/wasm"
  else if (body) body = JSON.stringify(body)
  const isChange = method !== "GET" && !path.startsWith("policies/-/evaluate")
  const unanswered = (/** @type {unknown} */ cause) => {
    const advice = isChange ? "The change may have been applied, so check before you repeat it."
      : "Check that it runs and that you are online, then try again."
    throw Object.assign(new Error(`The server did not answer. ${advice}`, {cause}), {may_be_applied: isChange})
  }
  const answer = await fetch("v1/" + path, {method, body, headers}).catch(unanswered)
  const text = await answer.text().catch(unanswered)
  let value = null
  try {
    value = text && JSON.parse(text)
  } catch {
    value = {detail: text} // of a proxy
  }
  if (isChange && answer.status >= 500 && !value?.kind) unanswered(text) // A proxy has given up.
  if (!answer.ok) throw Object.assign(new Error(value?.detail || `The server answered ${answer.status} ${answer.statusText}`), value)
  if (isChange && !isUpload) value?.warnings?.forEach(text => unshownWarnings.add(text))
  return value
}

/** changeCount counts the changes that the person has tried. Each makes every useAnswer ask again. */
export const changeCount = signal(0)

// useAnswer asks for something again and again while it is shown and the console is live. Changes of key begin anew. A slow
// answer makes the pause longer. ask is given a function that tells whether its answer is still wanted. useAnswer returns what ask
// threw the last time, if it failed.
export function useAnswer(ask, every, key) {
  const [error, setError] = useState()
  useEffect(() => {
    let timer
    const next = async (first = false) => {
      const begun = Date.now()
      if (first || !paused.peek() && !document.hidden) await ask(() => timer !== null).then(() => setError(undefined), setError)
      // A change may take a moment to have its effect, as when a holder releases after a revoke.
      const usualPause = first && changeCount.peek() ? Math.min(every, 1000) : every
      if (timer !== null) timer = setTimeout(next, Math.max(usualPause, Math.min(5 * (Date.now() - begun), 5000)))
    }
    next(true) // or a paused console could not search
    return () => {
      clearTimeout(timer)
      timer = null
    }
  }, [key, changeCount.value])
  return error
}

/** useCluster returns cluster, and keeps it up to date. It also polls, because a server that is cut off from its nodes closes its WebSockets. */
export function useCluster() {
  const watched = useTopic("nodes") // This keeps the connection open on pages that watch nothing else.
  const states = watched.nodes?.items.map(n => n.state).join()
  useAnswer(async wanted => {
    if (cluster.peek().error?.status === 401) return // Another token reloads the page.
    const answer = await api("GET", "nodes").then(nodes => ({nodes}), error => ({...cluster.peek(), error}))
    if (wanted()) cluster.value = answer
  }, 5000, states)
  return cluster.value
}
