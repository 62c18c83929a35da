// Policies: upload, try, shadow, enforce, roll back. Versions are named by the first letters of their SHA-256.
import {signal} from "@preact/signals"
import {useState} from "preact/hooks"
import {askToBind, askToEditBinding, askToShadow, askToUnbind} from "./bind.js"
import {Bindings, countColumns, countsOf, describeUse} from "./bindings.js"
import {read, save, seenIn} from "./conflicts.js"
import {Decisions, short, verdict} from "./decisions.js"
import {ask} from "./dialog.js"
import {api, at, may, useTopic} from "./live.js"
import {
  askToActivate, askToEnforce, askToRollBack, askToRollBackAll, earlierVersions, isRollback, newestFirst,
  title, usersOf,
} from "./rollout.js"
import {go, link, route} from "./route.js"
import {Table} from "./table.js"
import {bytes, clock, count, Empty, exact, faint, Field, html, Icon, micros, Name, Pairs, plural, sentence, Since, sum, Tag, Unknown, withCode} from "./ui.js"

/**
 * Returns a policy's row in the list. The calls of shadows are not added, since they affect no request.
 * @param {import("./rollout.js").Policy & {state: string}} policy
 */
const rowOf = policy => ({
  ...policy,
  ...countsOf(policy.results?.filter(result => !result.shadow) ?? []),
  unloadable: policy.state === "failed",
  pins: policy.used_by.filter(user => user.version && !user.shadow).length,
  shadowFails: policy.results?.some(result => result.shadow && result.calls.fault),
})

/** @type {import("./bindings.js").Column[]} */
const listColumns = [
  {title: "Name", class: "name at-1", width: 240, cell: r => html`<a class="row" href=${link("policies", r.name)}><${Name} of=${r.name} /></a>`},
  {title: "Active version", class: "at-2", width: 120, cell: ({versions: [v]}) => html`<span class="mono" title=${v.sha256}>${short(v.sha256)}</span>`},
  {
    title: "Bindings", class: "use-of at-3",
    cell: r => html`${r.used_by.length ? describeUse(r.used_by) : faint("not bound")}${r.pins > 0 && `, ${plural(r.pins, "pin")}`}
      ${r.shadowFails && html`<${Tag} icon="warn">shadow fails<//>`}`,
  },
  ...countColumns,
]

export function Policies() {
  const state = useTopic("policies")
  const {policies} = state
  if (!policies) return html`<${Unknown} state=${state} />`
  const {name} = route.value
  if (!name) return html`<${PolicyList} policies=${policies} />`
  if (policies.has(name)) return html`<${PolicyPage} policy=${policies.get(name)} policies=${policies} />`
  return html`<div class="late"><${Empty} title="There is no policy “${name}”" heading="h1"><a href=${link("policies")}>See all policies</a>.<//></div>`
}

/** @param {{policies: Map<string, any>}} props */
function PolicyList({policies}) {
  const all = [...policies.values()]
  const rows = all.filter(p => !p.builtin || p.used_by.length).map(rowOf)
  const head = html`<h1>Policies</h1><p>A policy decides how many permits a request weighs.</p>`
  return html`
    ${rows.length ? html`<${Table} label="Policies" items=${rows} columns=${listColumns} head=${head} />`
      : html`<h1 class="alone">Policies</h1><${Empty} title="There is no policy yet">
        A policy decides how many permits a request weighs. Use a built-in one, or
        ${" "}<a href="docs/policy-writing">write one in Go, C, Rust or AssemblyScript</a>.<//>`}
    <div class="policy-page">
      <${Builtins} policies=${all.filter(p => p.builtin)} />
      ${may("operate") && html`<${Upload} policies=${policies} />`}
    </div>`
}

/**
 * Shows one policy: first what the operator acts on, then its bindings, and then its decisions.
 * @param {{policy: any, policies: Map<string, any>}} props
 */
function PolicyPage({policy, policies}) {
  const {semaphores = new Map()} = useTopic("semaphores")
  const bound = (policy.results ?? []).toSorted((a, b) => Number(Boolean(a.shadow)) - Number(Boolean(b.shadow)))
  const mayDelete = may("operate") && !policy.builtin && !policy.used_by.length
  return html`
    <div class="title"><h1><a href=${link("policies")}>Policies /</a> <${Name} of=${policy.name} /></h1>
      ${mayDelete && html`<span class="actions">
        <button onClick=${() => askToDelete(policy)}>Delete…</button></span>`}</div>
    ${policy.state === "failed" && html`<p class="refused"><${Icon} of="bad" />The active version cannot be loaded: ${policy.reason}.</p>`}
    ${!policy.used_by.length && html`<p class="answer">It is not bound, so it decides nothing.</p>`}
    <div class="policy-page">
      <div>
        ${policy.builtin ? html`<${Builtins} policies=${[policy]} />`
          : html`<${Versions} policy=${policy} />`}
        <${Comparisons} policy=${policy} />
      </div>
      <div>${may("operate") && !policy.builtin && html`<${Upload} into=${policy.name} policies=${policies} />`}</div>
    </div>
    ${policy.used_by.length > 0 && html`<${Bindings} key=${policy.name} policy=${policy} semaphores=${semaphores}
      actionsOf=${user => html`<${BindingActions} policy=${policy} user=${user} />`} />`}
    <div class="policy-page">
      ${may("operate") && html`<${Decisions} policy=${policy}
        versions=${[...bound.map(r => r.sha256), policy.versions[0].sha256, policy.versions.at(-1).sha256]} />`}
    </div>`
}

/** @param {import("./rollout.js").Policy} policy */
function askToDelete(policy) {
  const seen = seenIn("policies", policy)
  ask({
    title: `Delete ${seen.name}?`,
    body: () => html`<p>This deletes the policy and its ${plural(seen.versions.length, "version")}. It cannot be undone.</p>`,
    verb: "Delete the policy", danger: true,
    run: async () => {
      await save(seen, "DELETE")
      lastUpload.value = undefined
      go(link("policies"))
    },
  })
}

/** Offers the policies that come with permitd. */
function Builtins({policies}) {
  return html`<section>
    <div class="head"><h2>Built in</h2><p><a href="docs/policies#built-in-policies">How to configure them</a></p></div>
    <ul class="builtins">${policies.map(p => html`<li key=${p.name}>
      <div><b><a href=${link("policies", p.name)}>${p.name}</a></b><p>${p.builtin.summary}</p></div>
      <pre class="mono" title="An example of its configuration">${p.builtin.config}</pre>
      ${may("operate") && html`<span class="actions">
        <button class="small" aria-label="Try ${p.name}" onClick=${() => showTrial(p.name)}>Try</button>
        <button class="small" aria-label="Shadow ${p.name}" onClick=${() => askToShadow(p, "")}>Shadow…</button>
        <button class="small" aria-label="Bind ${p.name}" onClick=${() => askToBind(p, "")}>Bind…</button>
      </span>`}</li>`)}</ul>
  </section>`
}

/** @param {string} name of a policy */
function showTrial(name) {
  const scroll = () => requestAnimationFrame(() => document.getElementById("trial")?.scrollIntoView())
  if (route.value.name === name) return scroll()
  addEventListener("hashchange", scroll, {once: true})
  location.hash = link("policies", name)
}

/** @param {{policy: any, user: import("./rollout.js").User}} props */
function BindingActions({policy, user}) {
  const button = (/** @type {string} */ text, /** @type {() => unknown} */ act) =>
    html`<button class="small quiet" onClick=${act}>${text}</button>`
  return html`
    ${user.shadow ? button("Enforce…", () => askToEnforce(policy, user))
      : earlierVersions(policy, user.version).length > 0 && button("Roll back…", () => askToRollBack(policy, user))}
    ${button("Settings…", () => askToEditBinding(policy, user))}
    ${button("Unbind…", () => askToUnbind(policy, user))}`
}

const differences = {
  weight: "Different weight", deny: "Refused, was allowed", allow: "Allowed, was refused", fail: "Fails",
  priority: "Different priority", ttl: "Different TTL", cost: "Different cost",
}

const differencesAtFirst = 5
const comparisonsAtFirst = 2

const latestOfTemplate = [
  {title: "Latest", class: "at-2", cell: d => html`<time title=${exact(d.at)}>${clock(d.at)}</time>`},
  {title: "Holder", class: "name at-1", cell: d => html`<${Name} of=${d.holder || "–"} />`},
  {title: "Semaphore", class: "at-3", cell: d => html`<${Name} of=${d.semaphore} />`},
  {title: "Was", class: "verdict at-4", cell: d => html`<span class="phone">was: </span>${verdict(d.decided)}`},
  {title: "Would be", class: "verdict at-7", cell: d => html`<span class="phone">would be: </span><b>${verdict(d.shadow)}</b>`},
]

const latest = latestOfTemplate.filter(column => column.title !== "Semaphore")

/**
 * Shows the results of a policy's shadows, beginning with those that differ.
 * @param {{policy: {comparisons?: any[]}}} props
 */
function Comparisons({policy}) {
  const [showsAll, setShowsAll] = useState(false)
  const all = (policy.comparisons ?? []).toSorted((a, b) => Math.sign(sum(b.differs)) - Math.sign(sum(a.differs)))
  const shown = showsAll ? all : all.slice(0, comparisonsAtFirst)
  return html`${shown.map(c => html`<${Comparison} key=${title(c)} policy=${policy} of=${c} />`)}
    ${shown.length < all.length && html`<p class="hint"><button class="link" onClick=${() => setShowsAll(true)}>
      Show the results of all ${count(all.length)} shadows</button></p>`}`
}

/**
 * Shows what one shadow would have decided otherwise.
 * @param {{policy: any, of: any}} props of is one of the policy's comparisons
 */
function Comparison({policy, of: comparison}) {
  const {sha256, requests, since, differs, later_steps: laterSteps} = comparison
  const [showsAll, setShowsAll] = useState(false)
  const shown = comparison.differences.slice(showsAll ? 0 : -differencesAtFirst).toReversed()
  const total = sum(differs)
  const most = Math.max(...Object.values(differs))
  const bar = ([kind, text]) => {
    const n = differs[kind]
    const worse = ["deny", "fail"].includes(kind)
    return n > 0 && html`<div key=${kind}><dt>${text}</dt><dd>${count(n)}</dd>
      <dd><span class=${worse ? "worse" : ""} style=${{width: 100 * n / most + "%"}}></span></dd></div>`
  }
  return html`<section class="comparison">
    <div class="head"><h2>${policy.name} ${short(sha256)} as a shadow</h2><p>on <${Name} of=${title(comparison)} /></p>
      ${may("operate") && html`<span class="actions">
        <button class="main" onClick=${() => askToEnforce(policy, comparison)}>Enforce ${short(sha256)}…</button>
        <button onClick=${() => askToUnbind(policy, {...comparison, shadow: true})}>Stop comparing…</button></span>`}</div>
    <p class="answer">It would have decided <b>${count(total)} of ${plural(requests, "request")}</b> differently
      ${" "}<small>since ${exact(since)}.${!requests && " Each new request is compared."}</small></p>
    ${laterSteps && html`<p class="later">The later steps (${laterSteps.join(", ")}) were not asked about the shadow's
      answers, and may change or refuse them. To see the result, try the changed list with
      ${" "}<a href="docs/policy-writing#testing-the-policies-of-a-file"><code>permitd policy eval</code></a>.</p>`}
    ${total > 0 && html`<dl class="bars">${Object.entries(differences).map(bar)}</dl>
      <div class="compact">
        <${Table} label="Latest differences" items=${shown} id=${d => d.id} columns=${comparison.template ? latestOfTemplate : latest} /></div>
      ${shown.length < comparison.differences.length && html`<button class="link" onClick=${() => setShowsAll(true)}>
        Show the last ${comparison.differences.length}</button>`}`}
  </section>`
}

function Versions({policy}) {
  const [active, ...others] = policy.versions
  const uses = (/** @type {any} */ version) => describeUse(usersOf(policy, version))
  return html`<section>
    <div class="head"><h2>Versions of ${policy.name}</h2><p>A binding follows the active version, unless it is pinned.</p></div>
    <ul class="versions">${[active, ...newestFirst(others)].map((v, i) => html`<li key=${v.sha256}>
      <span class="mono" title=${v.sha256}>${short(v.sha256)}</span>
      <span>${i === 0 && html`<b>active</b>, `}${v.sha256 === policy.rollback_sha256 && "active before, "}uploaded <${Since} at=${new Date(v.at)} ago=" ago" />${v.by && ` by ${v.by}`}${uses(v).length > 0 && ", "}${uses(v)}
        ${policy.rolled_back?.includes(v.sha256) && html`<${Tag} icon="warn">was rolled back<//>`}</span>
      ${may("operate") && html`<span class="actions">
        ${isRollback(policy, v) ? html`<button class="small" onClick=${() => askToRollBackAll(policy.name, v)}>Roll back to it…</button>`
          : i > 0 && html`<button class="small" onClick=${() => askToActivate(policy, v)}>Activate…</button>`}
        <button class="small" onClick=${() => askToShadow(policy, v.sha256)}>Shadow…</button>
        <button class="small" onClick=${() => askToBind(policy, v.sha256)}>
          ${i > 0 ? "Pin…" : "Bind…"}</button>
      </span>`}</li>`)}</ul>
  </section>`
}

const lastUpload = signal() // what became of it

// upload stores a module. A further version of a policy is stored inactive, so that an upload changes no decision.
// The page may be behind, so only the server can say that a name or a version is new.
async function upload(file, name) {
  const done = result => lastUpload.value = {file: file.name, name, ...result}
  done({busy: true})
  try {
    const before = await read("policies", name).catch(error => {
      if (error.status !== 404) throw error
    })
    const policy = before ? await api("PUT", at("policies", name) + "&inactive=true", file)
      : await save({list: "policies", name}, "PUT", file)
    // A colleague's version may have come in between, but this one is the latest.
    const version = newestFirst(policy.versions).find(v => !before?.versions.some(old => old.sha256 === v.sha256))
    done({policy, deleted: policy.warnings, version})
    if (route.value.page === "policies" && !route.value.name) go(link("policies", name))
  } catch (error) {
    done({error})
  }
}

/**
 * Takes a file. On the page of the policy into, it uploads the file immediately. On the list, it waits for a name.
 * @param {{into?: string, policies: Map<string, any>}} props
 */
function Upload({into, policies}) {
  const [over, setOver] = useState(false)
  const [chosen, setChosen] = useState()
  const [typedName, setTypedName] = useState()
  const name = typedName ?? chosen?.name.replace(/\.wasm$/, "") ?? ""
  const last = lastUpload.value
  const take = ([file]) => {
    if (!file) return
    if (into) upload(file, into)
    else setChosen(file)
  }
  const submit = event => {
    event.preventDefault()
    upload(chosen, name)
    setChosen(undefined) // A browser cannot read the file again once it has been rebuilt.
  }
  const choose = ({target}) => {
    take(target.files)
    target.value = "" // Otherwise the browser ignores a file that was rebuilt and is chosen again.
  }
  const drag = event => {
    event.preventDefault()
    setOver(event.type === "dragover")
    if (event.type === "drop") take(event.dataTransfer.files)
  }
  return html`<section>
    <div class="head"><h2>${into ? "Upload another version" : "Upload"}</h2><p>${into ? "without activating it" : "Uploading never binds"}</p></div>
    <div class="drop ${over ? "over-it" : ""}" onDragOver=${drag} onDragLeave=${drag} onDrop=${drag}>
      <p>${chosen ? html`<b>${chosen.name}</b> is ready to upload` : "Drop a .wasm file here, or"}</p>
      <label>Choose a file<input type="file" accept=".wasm,application/wasm" onChange=${choose} /></label>
    </div>
    ${!into && html`<form class="upload" onSubmit=${submit}>
      <${Field} name="name" label="Name of the policy" required maxlength="200" value=${name}
        onInput=${event => setTypedName(event.target.value)} />
      <button class="main" disabled=${!chosen}>Upload</button></form>`}
    ${policies.has(name) && html`<p class="hint">That policy exists. The file becomes an inactive version of it.</p>`}
    <div role="status">${last && (!into || last.name === into) && html`<${Uploaded} ...${last}
      policy=${policies.get(last.name) ?? last.policy} />`}</div>
  </section>`
}

const warnings = {
  nondeterministic: "The same request got different answers. Does it keep state between calls?",
  faults: "Some requests of the trial failed:",
  needs_configuration: "It needs a configuration, so it was not tested.",
}

function Uploaded({file, name, busy, policy, version: v, deleted = [], error}) {
  if (busy) return html`<article><h3>${file} is checked…</h3></article>`
  if (error) {
    const heading = error.may_be_applied ? `The result of uploading ${file} is unknown`
      : error.status < 500 ? `${file} was refused` : `${file} was not uploaded`
    return html`<article><h3><${Icon} of="bad" />${heading}</h3>
      <p>${withCode(sentence(error.message.split(` (${error.stage}: got `)[0]))}</p>
      ${error.got && html`<${Pairs} of=${{Got: html`<code>${error.got}</code>`, Wanted: html`<code>${error.want}</code>`}} />`}</article>`
  }
  if (!v) return html`<article><h3><${Icon} of="done" />${file} is already a version of ${name}</h3></article>`
  const isActive = v.sha256 === policy.versions[0].sha256
  const deciding = usersOf(policy, v).filter(user => !user.shadow)
  const state = deciding.length ? html`, and ${describeUse(deciding)}` : !isActive && ", but not active"
  return html`<article><h3><${Icon} of="done" /><span>${name} ${short(v.sha256)} is stored${state}</span></h3>
    <${Pairs} of=${{
      "SHA-256": html`<code title=${v.sha256}>${v.sha256.slice(0, 8)}…${v.sha256.slice(-4)}</code>`,
      Size: `${bytes(v.size)}, ABI v${v.abi}`,
      Memory: v.memory > 0 && bytes(v.memory),
      Time: `${v.evaluate_ns ? micros(v.evaluate_ns) + " a call, " : ""}${micros(v.instantiate_us * 1000)} to start`,
    }} />
    ${v.warnings && html`<p class="warned"><${Icon} of="warn" />${v.warnings.map(w => warnings[w] ?? w).join(" ")}</p>`}
    ${deleted.map(text => html`<p class="warned"><${Icon} of="warn" />${sentence(text)}</p>`)}
    <p class="buttons"><button class=${deciding.length ? "" : "main"} onClick=${() => askToShadow(policy, v.sha256)}>Shadow…</button>
      <button onClick=${() => showTrial(name)}>Try with values</button></p></article>`
}
