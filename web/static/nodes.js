import {useMemo, useState} from "preact/hooks"
import {Chart} from "./chart.js"
import {api, useAnswer, useTopic} from "./live.js"
import {Table} from "./table.js"
import {clock, faint, html, micros, Name, Pairs, Since, Tag, Unknown} from "./ui.js"

const states = {up: "works", loading: "is brought up to date", out: "cannot be used", down: "does not answer"}

const latency = ms => micros(ms * 1e6)

const columns = [
  {title: "Node", class: "name at-1", cell: n => html`<${Name} of=${n.name} max=${40} />`},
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
  const state = useTopic("nodes")
  const {events = new Map()} = useTopic("events")
  const [measured, setMeasured] = useState([]) // the topic does not tell changes of latency
  useAnswer(async () => {
    const {items} = await api("GET", "nodes")
    setMeasured(before => [...before, {at: Date.now(), of: items.map(n => n.latency_ms)}].slice(-180))
  }, 5000)
  const at = useMemo(() => measured.map(m => m.at), [measured])
  const {nodes} = state
  if (!nodes) return html`<${Unknown} state=${state} />`
  const elected = [...events.values()].findLast(e => e.type === "leader_elected")
  const rows = nodes.items.map((n, i) => ({...n, latency_ms: measured.at(-1)?.of[i] ?? n.latency_ms}))
  const lines = nodes.items.map((n, i) => ({
    name: n.name, kind: ["plain", "limit", "dotted"][i % 3], values: measured.map(m => m.of[i] ?? null), show: latency,
  }))
  return html`
    <header class="title"><div><h1>Nodes</h1><p class="answer"><${Answer} of=${nodes} /></p></div></header>
    <${Pairs} class="facts" of=${{
      Leader: nodes.leader ?? "none", "Leads for": elected && html`<${Since} at=${new Date(elected.at)} />`, Term: nodes.term,
    }} />
    <section><${Table} label="Nodes" items=${rows} columns=${columns} head=${html`<h2>Storage nodes</h2>`} /></section>
    ${measured.length > 1 && html`<section>
      <div class="head"><h2>Latency</h2><p>since ${clock(measured[0].at)}, when you opened this page</p></div>
      <${Chart} at=${at} height=${120} times labelSpace=${240} lines=${lines} />
    </section>`}`
}

function Answer({of: {items, quorum}}) {
  const up = items.filter(n => n.state === "up").length
  if (up < quorum) return html`<b>Nothing is granted.</b> ${up} of ${items.length} nodes work, and ${quorum} must.`
  if (items.length === 1) return html`<b>It works.</b> There is one node, so nothing is granted while it is away.`
  return html`<b>${up === items.length ? "All nodes work." : `${up} of ${items.length} nodes work.`}</b>
    ${` Quorum ${quorum} of ${items.length}: `}${up === quorum ? "one more loss stops all grants." : `${up - quorum} more may be lost.`}`
}
