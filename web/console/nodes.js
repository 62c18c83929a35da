import {useEffect, useMemo, useState} from "preact/hooks"
import {Chart} from "./chart.js"
import {cluster, nodesUp, useTopic} from "./live.js"
import {Table} from "./table.js"
import {clock, faint, html, Icon, micros, Name, Pairs, Since, Tag, Unknown} from "./ui.js"

const states = {up: "works", loading: "is brought up to date", out: "cannot be used", down: "does not answer"}

const latenciesMax = 180 // They cover 15 minutes.
const latency = ms => micros(ms * 1e6)

/** @type {(node: {state: string, latency_ms: number}) => number | null} */
const latencyIfUp = node => node.state === "up" ? node.latency_ms : null

const columns = [
  {title: "Node", class: "name at-1", cell: n => html`<${Name} of=${n.name} />`},
  {
    title: "State", class: "at-2", width: 220,
    cell: ({state}) => state === "up" ? states.up : html`<${Tag} icon=${state === "loading" ? "warn" : "bad"}>${state}: ${states[state]}<//>`,
  },
  {title: "Since", class: "right", width: 128, cell: n => html`<${Since} at=${new Date(n.since)} />`},
  {title: "Batches behind", class: "right", width: 128, cell: n => n.behind || faint(0)},
  {title: "Latency", class: "right", width: 96, cell: n => n.state === "up" ? latency(n.latency_ms) : faint("–")},
  {title: "Last error", class: "at-3 reason", width: 480, cell: n => n.reason || faint("–")},
]

export function Nodes() {
  const {nodes, error} = cluster.value
  const {events = new Map()} = useTopic("events")
  const [measured, setMeasured] = useState([])
  useEffect(() => {
    if (nodes) setMeasured(before => [...before, {at: Date.now(), of: nodes.items.map(latencyIfUp)}].slice(-latenciesMax))
  }, [nodes])
  const at = useMemo(() => measured.map(m => m.at), [measured])
  if (!nodes || error?.status === 403) return html`<${Unknown} state=${{error}} />`
  const elected = [...events.values()].findLast(e => e.type === "leader_elected")
  const isShared = nodes.leader !== "this server" // A leader with the embedded store has no address.
  const lines = nodes.items.map((n, i) => ({
    name: n.name, kind: ["plain", "limit", "dotted"][i % 3], values: measured.map(m => m.of[i] ?? null), show: latency,
  }))
  return html`
    <header class="title"><div><h1>Nodes</h1><p class="answer"><${Answer} of=${nodes} /></p></div></header>
    <${Pairs} class="facts" of=${{
      Leader: nodes.leader ?? "none", "Leads for": nodes.leader && elected && html`<${Since} at=${new Date(elected.at)} />`,
      Term: nodes.leader && nodes.term, "Servers connected": nodes.servers,
    }} />
    ${nodes.servers === 1 && isShared && html`<p class="no-standby"><${Icon} of="warn" />
      ${" "}Only one server is connected, so none could take over if it fails.</p>`}
    <section><${Table} label="Nodes" items=${nodes.items} columns=${columns} head=${html`<h2>Storage nodes</h2>`} /></section>
    ${measured.length > 1 && html`<section>
      <div class="head"><h2>Latency</h2><p>since ${clock(measured[0].at)}, when you opened this page</p></div>
      <${Chart} at=${at} height=${120} times labelSpace=${240} lines=${lines} />
    </section>`}`
}

/** Outage stands above the other pages while too few nodes work. */
export function Outage() {
  const {nodes} = cluster.value
  return html`<div role="alert"><ul class="attention outage">
    <li><p><${Answer} of=${nodes} /></p></li>
    ${nodes.items.filter(n => n.state !== "up").map(n => html`<li key=${n.name}>
      <span class="name"><strong><${Name} of=${n.name} /></strong><${Tag} icon="bad">${n.state}<//></span>
      <span class="text">${n.reason || `It ${states[n.state]}.`}</span>
      <small>since ${clock(n.since)}</small></li>`)}
  </ul></div>`
}

function Answer({of: {items, quorum, resting_ms: restingMs, limits_only_ms: limitsOnlyMs = 0, awaits_save: awaitsSave}}) {
  const up = nodesUp({items})
  if (up < quorum && items.length === 1) {
    return html`<b class="warn">This server cannot grant or renew.</b> It cannot use its only node.
      ${" "}<a href="docs/troubleshooting#nothing-is-granted">What to do</a>`
  }
  if (up < quorum) { // The server cannot tell dead nodes from its own broken network.
    return html`<b class="warn">This server cannot grant or renew.</b> It can use ${up} of ${items.length} nodes, and needs ${quorum}.
      ${" "}If it alone is cut off, other servers still work. <a href="docs/redis#node-failure">What to do</a>`
  }
  if (restingMs) {
    return html`<b class="warn">${pauseText(restingMs, limitsOnlyMs)}</b> The nodes may have lost data, and earlier leases must
      ${" "}end first. <a href="docs/data-loss#data-loss-and-the-recovery-pause">What to do</a>`
  }
  if (awaitsSave) {
    return html`<b class="warn">Semaphores with a quota grant nothing until Redis has saved a snapshot.</b>
      ${" "}<a href="docs/data-loss#a-clean-reboot">What to do</a>`
  }
  if (items.length === 1) return html`<b>It works.</b> There is one node, so nothing is granted while it is away.`
  return html`<b>${up === items.length ? "All nodes work." : `${up} of ${items.length} nodes work.`}</b>
    ${` Quorum ${quorum} of ${items.length}: `}${up === quorum ? "one more loss stops all grants." : `${up - quorum} more may be lost.`}`
}

/**
 * pauseText says what a recovery pause holds back, and until when.
 * @param {number} restingMs the time that is left of the pause
 * @param {number} limitsOnlyMs its last part, which holds back only the semaphores with a limit
 * @returns {string}
 */
function pauseText(restingMs, limitsOnlyMs) {
  const all = `Nothing is granted until ${clock(Date.now() + restingMs - limitsOnlyMs)}.`
  const limits = `Semaphores with a limit grant nothing until ${clock(Date.now() + restingMs)}.`
  if (limitsOnlyMs === 0) return all
  return limitsOnlyMs === restingMs ? limits : `${all} ${limits}`
}
