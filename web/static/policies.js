// Policies: upload, try, shadow, enforce, go back. Versions are named by the first letters of their SHA-256.
import {signal} from "@preact/signals"
import {useRef, useState} from "preact/hooks"
import {Configuration, Decisions, pathOf, short, verdict} from "./decisions.js"
import {api, at, may, useTopic} from "./live.js"
import {Detaches} from "./operate.js"
import {link, route, toSemaphore} from "./route.js"
import {Table} from "./table.js"
import {ask, bytes, clock, count, Empty, exact, faint, Field, html, Icon, micros, Name, Pairs, plural, sentence, Since, sum, Tag, Unknown} from "./ui.js"

// uses are the versions of a policy that do something: {policy, sha256, mode, semaphores, users}. Without any, it is the active one.
function uses(policy) {
  const newest = policy.versions[0].sha256
  const found = new Map()
  for (const user of policy.used_by) {
    const {semaphore, version = newest, shadow} = user
    const mode = shadow ? "shadow" : "enforced"
    const use = found.get(version + mode) ?? {policy, sha256: version, mode, semaphores: [], users: []}
    found.set(version + mode, use)
    use.semaphores.push(semaphore)
    use.users.push(user)
  }
  if (!found.size) found.set("", {policy, sha256: newest, mode: "not bound", semaphores: []})
  return [...found.values()].sort((a, b) => a.mode.localeCompare(b.mode)).map((use, i, all) => ({...use, first: i === 0, last: i === all.length - 1}))
}

function Failures({of: {state, failures}}) {
  if (state === "failed") return html`<${Tag} icon="bad">cannot be loaded<//>`
  if (!sum(failures)) return faint(0)
  return html`<${Tag} icon="bad">${Object.entries(failures).map(([kind, n]) => `${count(n)} ${kind}`).join(", ")}<//>`
}

const shadowMark = html`<span class="shadow">shadow</span>`
const ofFirst = cell => use => use.first && cell(use.policy)
const columns = [
  {title: "Name", class: "name at-1", cell: ofFirst(p => html`<a class="row" href=${link("policies", p.name)}><${Name} of=${p.name} /></a>`)},
  {title: "Version", class: "at-3", width: 100, cell: u => html`<span class="mono" title=${u.sha256}>${short(u.sha256)}</span>`},
  {title: "Mode", class: "at-2", width: 130, cell: ({mode}) => mode === "enforced" ? mode : mode === "shadow" ? shadowMark : faint(mode)},
  {title: "Semaphores", class: "policy at-4", width: 320, cell: u => u.semaphores.join(", ") || faint("–")},
  {title: "Calls", class: "right", width: 100, cell: ofFirst(p => count(sum(p.calls)))},
  {title: "Time a call", class: "right", width: 120, cell: ofFirst(p => sum(p.calls) ? micros(p.seconds / sum(p.calls) * 1e9) : faint("–"))},
  {title: "Failures", class: "right at-5", width: 170, cell: ofFirst(p => html`<${Failures} of=${p} />`)},
]

export function Policies() {
  const state = useTopic("policies")
  const listed = useTopic("semaphores")
  const {semaphores} = listed
  if (!state.policies) return html`<${Unknown} state=${state} />`
  if (!semaphores) return html`<${Unknown} state=${listed} />` // or the dialog that binds would say that there are none
  const builtins = [...state.policies.values()].filter(p => p.builtin)
  const all = [...state.policies.values()].filter(p => !p.builtin || p.used_by.length)
  const policy = state.policies.get(route.value.name) ?? all.find(p => p.used_by.some(u => u.shadow)) ?? all[0]
  const head = html`<h1>Policies</h1><p>A policy decides how many permits a request weighs.</p>`
  return html`
    ${all.length ? html`<${Table} label="Policies" items=${all.flatMap(uses)} id=${u => u.policy.name + u.sha256 + u.mode} columns=${columns}
        mark=${u => u.last ? "" : "goes-on"} head=${head} />`
      : html`<h1 class="alone">Policies</h1><${Empty} title="There is no policy yet">
        A policy decides how many permits a request weighs. Use a built-in one, or
        ${" "}<a href="docs/policy-writing">write one in Go, C, Rust or AssemblyScript</a>.<//>`}
    <div class="policy-page">
      <div>${policy && html`
        ${policy.comparisons?.map((/** @type {any} */ c) => html`<${Comparison} key=${title(c)} policy=${policy} of=${c} />`)}
        ${!policy.builtin && html`<${Versions} policy=${policy} semaphores=${semaphores} />`}
        ${policy.used_by.length > 0 && html`<${Bindings} policy=${policy} semaphores=${semaphores} />`}
        ${may("operate") && html`<${Decisions} key=${policy.name} policy=${policy}
          versions=${[...uses(policy).map(u => u.sha256), policy.versions[0].sha256, policy.versions.at(-1).sha256]} />`}`}
        <${Builtins} policies=${builtins} semaphores=${semaphores} />
      </div>
      ${may("operate") && html`<${Upload} policies=${state.policies} semaphores=${semaphores} />`}
    </div>`
}

/** Offers the policies that come with permitd. */
function Builtins({policies, semaphores}) {
  return html`<section>
    <div class="head"><h2>Built in</h2><p><a href="docs/policies#built-in-policies">How to configure them</a></p></div>
    <ul class="builtins">${policies.map(p => html`<li key=${p.name}>
      <div><b>${p.name}</b><p>${p.builtin.summary}</p></div>
      <pre class="mono">${p.builtin.config}</pre>
      ${may("operate") && html`<span class="actions">
        <button class="small" aria-label="Try ${p.name}" onClick=${() => showTrial(p.name)}>Try</button>
        <button class="small" aria-label="Shadow ${p.name}" onClick=${() => askToBind("shadow", p, "", semaphores)}>Shadow…</button>
        <button class="small" aria-label="Enforce ${p.name}" onClick=${() => askToBind("policy", p, "", semaphores)}>Enforce…</button>
      </span>`}</li>`)}</ul>
  </section>`
}

/** @param {string} name of a policy */
function showTrial(name) {
  location.hash = link("policies", name)
  requestAnimationFrame(() => document.getElementById("trial")?.scrollIntoView())
}

const change = (user, definition) => api("PATCH", pathOf(user), definition)

/** @param {{semaphore: string, template?: boolean}} user an item of used_by */
const title = user => user.semaphore + (user.template ? " (template)" : "")

/** @param {{name: string, label: string, value?: string, options: Record<string, string>}} props options are texts by value */
const Choice = ({name, label, value, options}) => html`<label class="field"><span>${label}</span><select name=${name}>
  ${Object.entries(options).map(([option, text]) => html`<option value=${option} defaultSelected=${option === value}>${text}</option>`)}</select></label>`

/** @type {Record<string, string>} */
const onFault = {"": "deny the request", allow_requested: "allow what it asked for", unavailable: "answer 503, to be retried"}

/** @type {Record<string, string>} */
const isolations = {"": "pooled instances", fresh: "a fresh instance each time"}

// askToBind lets a version work on a semaphore or a template: as its shadow, which decides nothing, or as its policy. The dialog shows every
// field that it writes, and fills them only from the chosen semaphore. With only, an item of used_by, it edits that binding.
async function askToBind(as, policy, sha256, semaphores, only) {
  const shadow = as === "shadow"
  const {items: templates} = await api("GET", "templates?count=1000").catch(() => ({items: []})) // binding says what is wrong
  const targets = only ? [{...only, definition: (await api("GET", pathOf(only))).definition}] : [
    ...templates.map(({pattern, definition}) => ({semaphore: pattern, template: true, definition})),
    ...[...semaphores.values()].map(({name, definition, status}) => ({semaphore: name, follows: status.template, definition})),
  ]
  const find = text => targets.find(t => title(t) === text)
  const used = policy.used_by.find(u => !u.shadow)
  const active = policy.versions[0].sha256
  const pinned = only ? only.version : sha256 === active ? "" : sha256
  const versions = {"": `active, now ${short(active)}`, [pinned || active]: `always ${short(pinned || active)}`}
  const Body = () => {
    const [chosen, choose] = useState(title(used && find(title(used)) || targets[0]))
    const {definition, follows} = find(chosen)
    const present = definition[as]
    const own = [present, definition.policy, definition.shadow].find(binding => binding?.name === policy.name)
    const {on_fault, timeout, isolation} = present ?? own ?? {}
    return html`
      <p>${shadow ? "It is asked about each request and decides nothing. You see here what it would have decided differently."
        : "It decides what new requests weigh. Leases keep the weight they have."}</p>
      <label class="field"><span>Semaphore</span>
        <select name="target" value=${chosen} onChange=${e => choose(e.target.value)}>
          ${targets.map(title).map(text => html`<option value=${text}>${text}</option>`)}</select></label>
      <div key=${chosen}><${Configuration} value=${(own ?? policy.builtin)?.config} />
        <div class="fields">
          ${!policy.builtin && html`<${Choice} name="version" label="Version" value=${pinned} options=${versions} />`}
          <${Choice} name="on_fault" label=${shadow ? "If it fails, once enforced" : "If the policy fails"} value=${on_fault} options=${onFault} />
          <${Field} name="timeout" label="Timeout" placeholder="50ms" defaultValue=${timeout} />
          <${Choice} name="isolation" label="Isolation" value=${isolation} options=${isolations} />
        </div></div>
      ${present && !only && html`<p>This replaces the ${as} ${present.name} of ${chosen}.</p>`}
      <${Detaches} template=${follows} />`
  }
  const verb = only ? "Save the binding" : shadow ? "Run the shadow" : policy.builtin ? "Enforce the policy" : "Enforce the version"
  ask({
    title: only ? `${policy.name} on ${title(only)}`
      : shadow ? `Run ${policy.name} ${short(sha256)} as a shadow` : `Enforce ${policy.name} ${short(sha256)}`,
    verb: targets.length > 0 && verb,
    body: targets.length === 0 ? html`<p>There is no semaphore yet that could have a policy.</p>` : Body,
    run: ({target, version = "", timeout, ...fields}) => change(find(target), {[as]: {name: policy.name, version, timeout: timeout || null, ...fields}}),
  })
}

/**
 * @param {any} policy
 * @param {{semaphore: string, template?: boolean, shadow?: boolean}} user an item of its used_by
 */
const askToUnbind = (policy, user) => ask({
  title: `Unbind ${policy.name} from ${title(user)}?`, verb: user.shadow ? "Remove the shadow" : "Unbind the policy", danger: !user.shadow,
  body: html`<p>${user.shadow ? "New requests are no longer compared." : "New requests weigh what they ask for."} The configuration and the
    settings of this binding are deleted.</p>`,
  run: () => change(user, {[user.shadow ? "shadow" : "policy"]: null}),
})

/** @param {{policy: any, semaphores: Map<string, any>}} props */
function Bindings({policy, semaphores}) {
  const row = user => {
    const as = user.shadow ? "shadow" : "policy"
    return html`<li key=${title(user) + as}><${Name} of=${title(user)} max=${40} />
      <span>${user.shadow ? shadowMark : "enforced"}, ${user.version ? `stays on ${short(user.version)}` : "follows the active version"}</span>
      ${may("operate") && html`<span class="actions">
        <button class="small" onClick=${() => askToBind(as, policy, "", semaphores, user)}>Settings…</button>
        <button class="small" onClick=${() => askToUnbind(policy, user)}>Unbind…</button></span>`}</li>`
  }
  return html`<section><div class="head"><h2>Bindings of ${policy.name}</h2></div><ul class="bindings">${policy.used_by.map(row)}</ul></section>`
}

/**
 * Asks before it makes a stored version the active one.
 * @param {any} policy
 * @param {string} sha256
 */
function askToActivate(policy, sha256) {
  const list = users => users.map(user => title(user) + (user.shadow ? " (shadow)" : "")).join(", ")
  ask({
    title: `Activate ${policy.name} ${short(sha256)}?`, verb: "Activate the version",
    body: html`<p>Bindings that name no version use it for new requests at once.</p><${Pairs} of=${{
      "Switch to it": list(policy.used_by.filter(user => !user.version)) || "none",
      "Keep their version": list(policy.used_by.filter(user => user.version)),
    }} />`,
    run: () => api("PUT", at("policies", policy.name), {sha256}),
  })
}

const differences = {
  weight: "Weighs otherwise", deny: "Refused, was allowed", allow: "Allowed, was refused", fail: "Fails", priority: "Other priority", ttl: "Other TTL",
  cost: "Other cost",
}

const latest = [
  {title: "Latest", class: "at-2", width: 90, cell: d => html`<time title=${exact(d.at)}>${clock(d.at)}</time>`},
  {title: "Holder", class: "name at-1", cell: d => html`<${Name} of=${d.holder || "–"} />`},
  {title: "Semaphore", class: "policy at-3", width: 150, cell: d => html`<${Name} of=${d.semaphore} />`},
  {title: "Was", class: "policy at-4", width: 180, cell: d => verdict(d.decided)},
  {title: "Would be", class: "policy at-5", width: 230, cell: d => html`<b title=${verdict(d.shadow)}>${verdict(d.shadow)}</b>`},
]

/**
 * Asks before it makes a shadow the policy, with all its settings.
 * @param {{semaphore: string, template?: boolean, sha256: string}} comparison
 */
async function askToEnforce(comparison) {
  const {policy: present, shadow} = (await api("GET", pathOf(comparison))).definition
  if (!shadow) return // somebody has just removed it
  const {name, version = "", config = "", on_fault = "", timeout = null, isolation = ""} = shadow // a PATCH keeps what it does not name
  ask({
    title: `Enforce ${name} ${short(comparison.sha256)} on ${title(comparison)}?`, verb: "Enforce the version",
    body: html`<p>The shadow ends and becomes the policy${present && `, in place of ${present.name}`}. Leases keep the weight they have.</p>
      <${Pairs} of=${{
        Version: version ? `stays on ${short(version)}` : "follows the active version",
        Configuration: config && html`<span class="mono output">${config}</span>`,
        "If it fails": onFault[on_fault] ?? onFault[""],
        Timeout: timeout ?? "50ms",
        Isolation: isolations[isolation] ?? isolations[""],
      }} />`,
    run: () => change(comparison, {policy: {name, version, config, on_fault, timeout, isolation}, shadow: null}),
  })
}

/**
 * Shows what one shadow would have decided otherwise.
 * @param {{policy: any, of: any}} props of is one of the policy's comparisons
 */
function Comparison({policy, of: comparison}) {
  const {sha256, requests, since, differs} = comparison
  const total = sum(differs)
  const most = Math.max(...Object.values(differs))
  const bar = ([kind, text]) => {
    const n = differs[kind] ?? 0
    const worse = ["deny", "fail"].includes(kind)
    return html`<div key=${kind}><dt>${text}</dt><dd>${n ? count(n) : faint(0)}</dd>
      <dd><span class=${worse ? "worse" : ""} style=${{width: 100 * n / most + "%"}}></span></dd></div>`
  }
  return html`<section class="comparison">
    <div class="head"><h2>${policy.name} ${short(sha256)} as a shadow</h2><p>on ${title(comparison)}</p></div>
    <p class="answer">It would have decided <b>${count(total)} of ${plural(requests, "request")}</b> differently since ${exact(since)}.
      ${!requests && " Each new request is compared."}</p>
    ${total > 0 && html`<dl class="bars">${Object.entries(differences).map(bar)}</dl>
      <div class="compact">
        <${Table} label="Latest differences" items=${comparison.differences.toReversed()} id=${d => d.at + d.holder} columns=${latest} /></div>`}
    ${may("operate") && html`<p class="buttons"><button class="main" onClick=${() => askToEnforce(comparison)}>Enforce ${short(sha256)}…</button>
      <button onClick=${() => askToUnbind(policy, {...comparison, shadow: true})}>Stop comparing…</button></p>`}
  </section>`
}

function Versions({policy, semaphores}) {
  const inUse = uses(policy).filter(u => u.semaphores.length)
  const enforced = policy.versions.find(v => inUse.some(u => u.mode === "enforced" && u.sha256 === v.sha256))
  const use = ({mode, users}) => html`, ${mode === "shadow" ? shadowMark : mode} on
    ${users.map(({semaphore: name, template}, i) => [i ? ", " : " ", template ? name : html`<a href=${toSemaphore(name)}>${name}</a>`])}`
  return html`<section>
    <div class="head"><h2>Versions of ${policy.name}</h2><p>${policy.versions.length === 1 ? "the only one" : "the active one first"}</p></div>
    <ul class="versions">${policy.versions.map((v, i) => html`<li key=${v.sha256}>
      <span class="mono" title=${v.sha256}>${short(v.sha256)}</span>
      <span><${Since} at=${new Date(v.at)} ago=" ago" />${v.by && ` by ${v.by}`}${inUse.filter(u => u.sha256 === v.sha256).map(use)}</span>
      ${may("operate") && html`<span class="actions">
        ${i > 0 && html`<button class="small" onClick=${() => askToActivate(policy, v.sha256)}>Activate…</button>`}
        <button class="small" onClick=${() => askToBind("shadow", policy, v.sha256, semaphores)}>Shadow…</button>
        <button class="small" onClick=${() => askToBind("policy", policy, v.sha256, semaphores)}>
          ${enforced && new Date(v.at) < new Date(enforced.at) ? "Go back…" : "Enforce…"}</button>
      </span>`}</li>`)}</ul>
  </section>`
}

const uploads = signal([]) // what became of them, the latest first

// upload stores a module. A further version of a policy is stored inactive, so that an upload changes no decision.
async function upload(file, name, before) {
  const done = result => uploads.value = [{key: Date.now(), file: file.name, name, ...result}, ...uploads.value.filter(u => !u.busy)].slice(0, 3)
  done({busy: true})
  try {
    const policy = await api("PUT", at("policies", name) + (before ? "&inactive=true" : ""), file)
    done({policy, version: policy.versions.find(v => !before?.versions.some(old => old.sha256 === v.sha256))})
  } catch (error) {
    done({error})
  }
}

function Upload({policies, semaphores}) {
  const [over, setOver] = useState(false)
  const name = useRef()
  const take = ([file]) => {
    const as = name.current.value || file?.name.replace(/\.wasm$/, "")
    if (file) upload(file, as, policies.get(as))
  }
  const drag = event => {
    event.preventDefault()
    setOver(event.type === "dragover")
    if (event.type === "drop") take(event.dataTransfer.files)
  }
  return html`<section>
    <div class="head"><h2>Upload</h2><p>Uploading never binds</p></div>
    <div class="drop ${over ? "over-it" : ""}" onDragOver=${drag} onDragLeave=${drag} onDrop=${drag}>
      <p>Drop a .wasm file here, or</p>
      <label>Choose a file<input type="file" accept=".wasm,application/wasm" onChange=${e => take(e.target.files)} /></label>
      <input ref=${name} aria-label="Name of the policy" placeholder="Name: that of the file" maxlength="200" />
    </div>
    <div role="status">${uploads.value.map(u => html`<${Uploaded} key=${u.key} ...${u} semaphores=${semaphores} />`)}</div>
  </section>`
}

const warnings = {
  nondeterministic: "The same request got different answers. Does it keep state between calls?",
  faults: "Some requests of the trial failed:",
  needs_configuration: "It needs a configuration, so it was not tested.",
}

function Uploaded({file, name, busy, policy, version: v, error, semaphores}) {
  if (busy) return html`<article><h3>${file} is checked…</h3></article>`
  if (error) {
    return html`<article><h3><${Icon} of="bad" />${file} was refused</h3>
      ${error.got && html`<${Pairs} of=${{Got: html`<code>${error.got}</code>`, Wanted: html`<code>${error.want}</code>`}} />`}
      <p>${sentence(error.hint ?? error.message)}</p></article>`
  }
  if (!v) return html`<article><h3><${Icon} of="done" />${file} is already a version of ${name}</h3></article>`
  return html`<article><h3><${Icon} of="done" />${name} ${short(v.sha256)} is stored${v !== policy.versions[0] && ", but not active"}</h3>
    <${Pairs} of=${{
      "SHA-256": html`<code title=${v.sha256}>${v.sha256.slice(0, 8)}…${v.sha256.slice(-4)}</code>`,
      Size: `${bytes(v.size)}, ABI v${v.abi}`,
      Memory: v.memory > 0 && bytes(v.memory),
      Time: `${v.evaluate_ns ? micros(v.evaluate_ns) + " a call, " : ""}${micros(v.instantiate_us * 1000)} to start`,
    }} />
    ${v.warnings && html`<p class="warned"><${Icon} of="warn" />${v.warnings.map(w => warnings[w] ?? w).join(" ")}</p>`}
    <p class="buttons"><button class="main" onClick=${() => askToBind("shadow", policy, v.sha256, semaphores)}>Shadow…</button>
      <button onClick=${() => showTrial(name)}>Try with values</button></p></article>`
}
