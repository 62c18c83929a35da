// The frame of all pages: who one is, where one is, and whether what one sees is live.
import {render} from "preact"
import {useRef} from "preact/hooks"
import {effect} from "@preact/signals"
import {plainText} from "./bidi.js"
import {ask, Dialogs, dialogs} from "./dialog.js"
import {Events} from "./events.js"
import {Leases} from "./leases.js"
import {connection, live, nodesUp, now, paused, quorumLost, useCluster} from "./live.js"
import {Nodes, Outage} from "./nodes.js"
import {Overview} from "./overview.js"
import {Policies} from "./policies.js"
import {link, route, setQuery} from "./route.js"
import {Semaphore} from "./semaphore.js"
import {TryIt} from "./tryit.js"
import {clock, Empty, Field, html, Icon, Pairs, plural, theme, utc} from "./ui.js"

const pages = [
  {path: "", title: "Overview", show: Overview, searches: true},
  {path: "leases", title: "Leases", show: Leases, searches: true},
  {path: "nodes", title: "Nodes", show: Nodes},
  {path: "policies", title: "Policies", show: Policies},
  {path: "events", title: "Events", show: Events, searches: true},
  {path: "try", title: "Try it", show: TryIt},
]
const semaphore = {path: "semaphores", title: "Overview", show: Semaphore}
const pageOf = path => [...pages, semaphore].find(p => p.path === path)

function App() {
  const {page: path, name} = route.value
  const page = path === semaphore.path && !name ? undefined : pageOf(path)
  const {error} = connection.value
  const showsNodes = path === "nodes"
  const isCurrent = quorumLost.value ? showsNodes : live.value
  document.title = plainText(`${name ?? page?.title ?? "Page not found"} · permitd`)
  return html`
    <${Header} page=${page} />
    <main class=${isCurrent ? "" : "stale"}>
      ${quorumLost.value && !showsNodes && html`<${Outage} />`}
      ${error?.kind === "unauthenticated" ? html`<${Token} />`
        : page ? html`<${page.show} key=${path + "/" + (name ?? "")} />`
        : html`<${Empty} title="Page not found" heading="h1"><a href=${link("")}>See the semaphores</a>.<//>`}
    </main>
    <${Dialogs} />`
}

function Header({page}) {
  const {version, principal} = connection.value
  const pauseOr = paused.value ? "Go on" : "Pause"
  return html`<header class="bar">
    <a class="logo" href=${link("")}><svg width="22" height="14" aria-hidden="true">
      <path class="held" d="M0 0h6v14H0zM8 0h6v14H8z" /><path class="free" d="M16.5 .5h5v13h-5z" /></svg>permitd</a>
    <small>${version}</small>
    <nav aria-label="Pages">${pages.map(({path, title}) => html`
      <a href=${link(path)} aria-current=${title === page?.title ? "page" : undefined}>${title}</a>`)}
      <a href="docs/">Manual</a></nav>
    <${Search} page=${page} />
    <${Pill} />
    <button class="plain pause" title="${pauseOr} (p)" aria-label=${pauseOr} onClick=${togglePause}>
      <${Icon} of=${paused.value ? "play" : "paused"} /></button>
    <${Working} />
    <button class="plain find" aria-label="Find" onClick=${find}><${Icon} of="search" /></button>
    <button class="plain wide" title="Local time or UTC" onClick=${nextZone}>${zone()}</button>
    <button class="plain wide" title="Theme: ${theme}" aria-label="Theme: ${theme}" onClick=${nextTheme}><${Icon} of="theme" /></button>
    <button class="plain who" popovertarget="menu" aria-label="Menu of ${principal ?? "nobody"}">
      <span>${principal ?? "Menu"}</span><${Icon} of="menu" /></button>
    <div id="menu" popover class="menu" onClick=${e => e.currentTarget.hidePopover()}>
      <button onClick=${nextZone}>Times: ${zone()}</button>
      <button onClick=${nextTheme}>Theme: ${theme}</button>
      <button onClick=${showKeys}>Keys</button>
      <button onClick=${about}>About</button>
      ${sessionStorage.token && html`<button onClick=${() => keepToken("")}>Forget the token</button>`}
    </div>
  </header>`
}

function Pill() {
  const {connected, error, retryMs, since, version} = connection.value
  const [kind, text] = paused.value ? ["paused", `Paused at ${clock(now.value)}`]
    : quorumLost.value ? ["lost", "No quorum"]
    : connected ? ["live", "Live"]
    : !error ? ["connecting", "Connecting"]
    : error.kind === "unauthenticated" ? ["lost", "Needs a token"]
    : !version ? ["lost", "Not connected"]
    : retryMs > 1000 && Date.now() - since < 5000 ? ["lost", `Reconnecting in ${Math.ceil(retryMs / 1000)} s`]
    : ["lost", `Stale since ${clock(since)}`]
  return html`<span class="pill ${kind}" role="status">${text}</span>`
}

function Working() {
  const {nodes} = useCluster()
  if (!nodes) return null
  const all = nodes.items.length
  const up = nodesUp(nodes)
  return html`<a class="working ${up < all ? "bad" : ""}" href=${link("nodes")}>${up} of ${plural(all, "node")}</a>`
}

// Search filters the lists. On other pages it leads to the semaphores.
function Search({page}) {
  const box = useRef()
  const q = page?.searches ? route.value.query.q ?? "" : ""
  const search = ({target: {value}}) => {
    if (page?.searches) setQuery({q: value, from: ""})
    else location.hash = link("", undefined, {q: value})
  }
  const key = event => {
    if (event.key === "Escape") {
      setQuery({q: ""})
      box.current.blur()
    } else if (event.key === "Enter" || event.key === "ArrowDown") {
      const rows = document.querySelectorAll("tbody a.row")
      if (event.key === "Enter" && rows[0]?.closest("tbody").rows.length === 1) rows[0].click()
      else rows[0]?.focus()
      event.preventDefault()
    }
  }
  return html`<label class="search"><${Icon} of="search" />
    <input ref=${box} id="search" type="search" aria-label="Find a name, holder or id" placeholder="Name, holder or id"
      value=${q} onInput=${search} onKeyDown=${key} /><kbd>/</kbd></label>`
}

const find = () => document.getElementById("search").focus()

const zone = () => utc.value ? "UTC" : "Local"
const nextZone = () => utc.value = !utc.value

const themes = ["system", "light", "dark"]
const nextTheme = () => theme.value = themes[(themes.indexOf(theme.value) + 1) % themes.length]

const togglePause = () => paused.value = !paused.value

const showKeys = () => ask({
  title: "Keys",
  body: html`<${Pairs} of=${{
    "/": "find", p: "pause or resume", "↑ ↓": "go through the rows of a table", Enter: "open a row", Esc: "leave a dialog, or clear the search",
    "?": "show this",
  }} />`,
})

const about = () => ask({
  title: "permitd " + connection.value.version,
  body: html`<p>Leases permits of counting semaphores to programs on many machines. Licensed under the Apache License 2.0.</p>
    <p>This console uses <a href="vendor/preact.LICENSE">Preact</a>, <a href="vendor/signals.LICENSE">its signals</a>,
      ${" "}<a href="vendor/htm.LICENSE">htm</a> and <a href="vendor/uPlot.LICENSE">uPlot</a>.</p>`,
})

const keepToken = token => {
  sessionStorage.token = token
  location.reload()
}

function Token() {
  const use = event => {
    event.preventDefault()
    keepToken(event.target.elements.token.value.trim())
  }
  return html`<form class="token" onSubmit=${use}>
    <h1>This server requires a token</h1>
    <p>${sessionStorage.token ? "The token is invalid or has expired." : "Ask its operator for one."}
      ${" "}It is kept in this tab only, until you close it.</p>
    <${Field} name="token" label="Token" type="password" required autofocus />
    <button class="main">Use the token</button>
  </form>`
}

addEventListener("keydown", event => {
  const typing = event.target.matches("input, select, textarea")
  if (event.ctrlKey || event.metaKey || event.altKey || typing || dialogs.value.length) return
  const act = {"/": find, p: togglePause, "?": showKeys}[event.key]
  if (!act) return
  event.preventDefault()
  act()
})

effect(() => localStorage.utc = utc.value)
effect(() => localStorage.theme = document.documentElement.dataset.theme = theme.value)
document.body.textContent = ""
render(html`<${App} />`, document.body)
