// Words and marks that all pages use.
import {signal} from "@preact/signals"
import {useState} from "preact/hooks"
import htm from "htm"
import {createElement} from "./bidi.js"
import {copy} from "./clipboard.js"
import {cluster, connection, now, quorumLost} from "./live.js"

export const html = htm.bind(createElement)

// span is a duration for people: 38 s, 4 min 12 s, 3 h 12 min.
export function span(ms) {
  const s = Math.max(0, Math.floor(ms / 1000))
  const two = n => String(n).padStart(2, "0")
  if (s < 60) return `${s} s`
  if (s < 3600) return s % 60 ? `${Math.floor(s / 60)} min ${two(s % 60)} s` : `${s / 60} min`
  if (s < 86400) return s % 3600 < 60 ? `${Math.floor(s / 3600)} h` : `${Math.floor(s / 3600)} h ${two(Math.floor(s % 3600 / 60))} min`
  return `${Math.floor(s / 86400)} d ${Math.floor(s % 86400 / 3600)} h`
}

const units = {h: 3600_000, m: 60_000, s: 1000, ms: 1, µs: 1e-3, ns: 1e-6}
/** @type {(duration: string) => number} reads a duration of the API, such as 1h30m */
export const millis = duration => sum([...duration.matchAll(/([\d.]+)(h|ms|m|s|µs|ns)/g)].map(([, n, unit]) => n * units[unit]))

// micros is a short duration: 1.9 µs, 38 µs, 4.1 ms.
export function micros(ns) {
  const [n, unit] = ns < 1e6 ? [ns / 1e3, "µs"] : [ns / 1e6, "ms"]
  return `${n < 10 ? n.toFixed(1) : Math.round(n)} ${unit}`
}

export const {format: count} = new Intl.NumberFormat("en") // toLocaleString took as long as all of Preact
export const {format: compact} = new Intl.NumberFormat("en", {notation: "compact", maximumSignificantDigits: 3})
export const plural = (n, one, many = one + "s") => `${count(n)} ${n === 1 ? one : many}`
export const capitalized = text => text[0].toUpperCase() + text.slice(1)
export const sentence = text => capitalized(text).replace(/(?<![.?!])$/, ".") // of what a server says
// Names may have backticks too. So a backtick ends no code if a command has it in quotes, or begins after it.
const codeSpan = /`(permitd (?:'[^']*'|\\['\\]|[^`'\\])+|[^`]+)`(?!permitd )/
/** @type {(text: string) => unknown[]} sets the `commands` in a text of the server as code */
export const withCode = text => text.split(codeSpan).map((part, i) => i % 2 ? html`<code>${part}</code>` : part)
export const bytes = n => n < 1e6 ? `${Math.ceil(n / 1e3)} kB` : `${(n / 1e6).toFixed(1)} MB`

export const theme = signal(localStorage.theme ?? "system")
export const utc = signal(localStorage.utc === "true")
const zone = () => utc.value ? "UTC" : undefined
export const clock = at => new Date(at).toLocaleTimeString("en-GB", {timeZone: zone()})
export const exact = at => new Date(at).toLocaleString("en-GB", {timeZone: zone(), dateStyle: "medium", timeStyle: "long"})

/** @param {Record<string, number> | number[]} counts */
export const sum = counts => Object.values(counts).reduce((a, b) => a + b, 0)

// Since counts up from a time, Until counts down to it; the exact one is in the title.
export const Since = ({at, ago = ""}) => html`<time title=${exact(at)}>${span(now.value - at)}${ago}</time>`
export const Until = ({at}) => html`<time title=${exact(at)}>${span(Math.max(0, at - now.value + 999))}</time>`

// shorten takes the middle out of a name with more than max letters.
export function shorten(name, max) {
  const letters = [...name]
  if (letters.length <= max) return name
  const head = Math.ceil(max * 0.55)
  return letters.slice(0, head).join("") + "…" + letters.slice(head + 1 - max).join("")
}

/** @param {{currentTarget: HTMLElement}} event */
function titleIfClipped({currentTarget: e}) {
  if (e.scrollHeight > e.clientHeight || e.scrollWidth > e.clientWidth) e.title = e.textContent
  else e.removeAttribute("title")
}

// Name shows a name or a text that somebody chose. The style sheet wraps it, and shortens what still does not fit.
export const Name = ({of}) => html`<bdi onPointerEnter=${titleIfClipped}>${of}</bdi>`

const icons = {
  warn: "M8 1.5 15.5 14.5H.5zM7.2 6v4.2h1.6V6zm0 5.2v1.6h1.6v-1.6z",
  over: "M8 2 13 8H9.5v6h-3V8H3z",
  paused: "M4 3h3v10H4zM9 3h3v10H9z",
  throttled: "M3 1h10v3.2L9.4 8l3.6 3.8V15H3v-3.2L6.6 8 3 4.2zm1.5 1.5v1.1l.9.9h5.2l.9-.9V2.5z",
  play: "M4 2.5v11L13 8z",
  bad: "M5 1h6l4 4v6l-4 4H5l-4-4V5zM5.6 4.4 4.4 5.6 6.8 8l-2.4 2.4 1.2 1.2L8 9.2l2.4 2.4 1.2-1.2L9.2 8l2.4-2.4-1.2-1.2L8 6.8z",
  done: "M2 8.2 3.3 7 6.2 9.9 12.8 3.2 14 4.5 6.2 12.4z",
  theme: "M8 1a7 7 0 100 14A7 7 0 008 1zm0 1.5v11a5.5 5.5 0 010-11z",
  search: "M7 1a6 6 0 103.7 10.7l3.3 3.3 1.1-1.1-3.3-3.3A6 6 0 007 1zm0 1.5a4.5 4.5 0 110 9 4.5 4.5 0 010-9z",
  menu: "M2 3.2h12v1.5H2zm0 4h12v1.5H2zm0 4h12v1.5H2z",
  copy: "M1 1h10v3h4v11H5v-4H1zm1.4 1.4v7.2H5V4h4.6V2.4zm4 3v8.2h7.2V5.4z",
}
export const Icon = ({of}) => html`<svg class="icon icon-${of}" viewBox="0 0 16 16" aria-hidden="true">
  <path fill-rule="evenodd" d=${icons[of]} /></svg>`
export const Tag = ({icon, kind = icon, children}) => html`<span class="tag ${kind}"><${Icon} of=${icon} />${children}</span>`

/** @type {(text: string) => unknown} shows a warning of the server in a dialog */
export const warning = text => html`<p class="warned"><${Icon} of="warn" /><span>${withCode(text)}</span></p>`

// faint is for what says nothing: zeros and dashes.
export const faint = text => html`<span class="zero">${text}</span>`

// Pairs lists names and values, but for those without a value.
export const Pairs = ({of, class: name = "pairs"}) => html`<dl class=${name}>
  ${Object.entries(of).map(([title, value]) => (value || value === 0) && html`<div key=${title}><dt>${title}</dt><dd>${value}</dd></div>`)}</dl>`

// Empty says why there is nothing, and what to do. It has the page's heading if it is all of the page.
export const Empty = ({title, heading = "h2", children}) => html`<div class="empty"><${heading}>${title}<//><p>${children}</p></div>`

// Unknown stands for what has not been answered: the server is not reached, cannot answer, or says no.
export function Unknown({state: {error}}) {
  if (error?.status === 403) {
    return html`<${Empty} title="Not allowed" heading="h1">${withCode(sentence(error.detail ?? error.message))}<//>`
  }
  if (quorumLost.value) {
    return html`<${Empty} title="Waiting for the nodes" heading="h1">This page comes back by itself when enough nodes work.<//>`
  }
  const problem = [error, cluster.value.error].find(e => e?.kind && e.status !== 401) // The page asks for a token then.
  if (problem) {
    return html`<${Empty} title="Not available" heading="h1">${withCode(sentence(problem.detail ?? problem.message))}
      ${" "}<a href="docs/troubleshooting#nothing-is-granted">What to do</a><//>`
  }
  if (error || connection.value.error) {
    return html`<${Empty} title="Not connected" heading="h1">The server does not answer. This page reconnects automatically.<//>`
  }
  return html`<div class="late"><${Empty} title="One moment" heading="h1">Waiting for the server.<//></div>`
}

export function Copy({text}) {
  const [label, setLabel] = useState("Copy")
  const click = async () => {
    setLabel(await copy(text) ? "Copied" : "Failed")
    setTimeout(() => setLabel("Copy"), 2000)
  }
  return html`<button class="plain" onClick=${click}><${Icon} of=${label === "Copied" ? "done" : "copy"} />${label}</button>`
}

export const Field = ({label, hint, lines = false, ...input}) => html`<label class="field">
  <span>${label}</span><${lines ? "textarea" : "input"} autocomplete="off" ...${input} />${hint && html`<small>${hint}</small>`}</label>`
