// The dialogs that change which version of a policy decides: activate, enforce and roll back.
// Each says beforehand whose requests it affects. None moves a pin without naming it.
import {useState} from "preact/hooks"
import {conflict, read, save, saveOnce, seenIn} from "./conflicts.js"
import {Configuration, short} from "./decisions.js"
import {ask, askAfter} from "./dialog.js"
import {api, at, unshownWarnings, useTopic} from "./live.js"
import {deletedByActivating} from "./retention.js"
import {
  bindingOf, comparedPlace, idOf, isList, isRepeated, patchOfStep, policyNames, replacedAt, stepFor, stepsOf,
} from "./steps.js"
import {capitalized, exact, html, Icon, Name, Pairs, warning} from "./ui.js"

/** @typedef {{semaphore: string, template?: boolean, shadow?: boolean, version?: string, step?: number}} User an item of used_by */
/** @typedef {{sha256: string, at: string, by?: string, size: number}} Version */
/** @typedef {Record<string, number>} Tally */
/**
 * @typedef {{sha256: string, semaphores: string[], used_by?: User[], shadow?: boolean, calls: Tally, refused?: number,
 *   failures?: Tally, seconds?: number}} Result the counts of a binding
 */
/**
 * @typedef {object} Policy
 * @property {string} name
 * @property {Version[]} versions the active version first
 * @property {string} [rollback_sha256] the version that was active before, unless a binding was rolled back from it
 * @property {string[]} [rolled_back] the versions from which the policy or a binding was rolled back
 * @property {User[]} used_by
 * @property {Result[]} [results]
 * @property {object} [builtin]
 */
/** @typedef {import("./conflicts.js").Seen} Seen */
/** @typedef {Record<string, string | null | undefined>} Binding as a definition or a form has it */

/** @type {(user: User) => Promise<Seen>} reads the semaphore or the template of a binding */
export const readOwner = user => read(user.template ? "templates" : "semaphores", user.semaphore)

/**
 * Changes the step that user names, or the only policy of owner. Only its number tells a repeated policy apart, and a
 * colleague's change may have moved it. So the person must then start again after a conflict.
 * @type {(owner: Seen, user: {step?: number}, change: Binding) => Promise<any>}
 */
export function saveStep(owner, user, change) {
  const {policy} = owner.definition
  const write = isRepeated(policy, change.name ?? "") ? saveOnce : save
  return write(owner, "PATCH", {policy: patchOfStep(policy, change, user.step)})
}

/** @type {(user: User) => string} */
export const title = user => user.semaphore + (user.template ? " (template)" : "")

/** @type {(user: User) => string} */
export const titleWithStep = user => title(user) + (user.step ? ` (step ${user.step})` : "")

/** @type {(users: User[]) => string} */
const list = users => users.map(user => (user.shadow ? "the shadow of " : "") + titleWithStep(user)).join(", ")

/** @type {(version?: string | null) => string} says which version a binding uses */
export const versionText = version => version ? `pinned to ${short(version)}` : "follows the active version"

/**
 * options has texts by value. With a prompt and no value, nothing is preselected, and the person must choose.
 * @param {{name: string, label: string, value?: string, prompt?: string, options: Record<string, string>}} props
 */
export const Choice = ({name, label, value, prompt, options}) => html`<label class="field"><span>${label}</span>
  <select name=${name} required=${Boolean(prompt)}>
  ${prompt && html`<option value="" disabled defaultSelected=${!options[value ?? ""]}>${prompt}</option>`}
  ${Object.entries(options).map(([option, text]) => html`<option value=${option} defaultSelected=${option === value}>${text}</option>`)}</select></label>`

/**
 * Asks where the policy name goes, unless it is bound exactly once. It preselects no choice that removes something.
 * For a shadow, compared is the place at which it was compared. The other places are marked, and none is the default.
 * @param {{name: string, bound?: Binding, value?: string, compared?: string, onChoice: (place: string) => void}} props
 */
export function Place({name, bound, value, compared, onChoice}) {
  const own = stepsOf(bound).flatMap((step, i) => step.name === name ? [[i + 1, `Replace step ${i + 1}`]] : [])
  if (!bound || own.length === 1) return null
  const names = policyNames(bound)
  const additions = {last: `Add this one after ${names}`, first: `Add this one before ${names}`}
  const choice = own.length ? {label: `The list is ${names}`, prompt: "Choose a step", options: Object.fromEntries(own)}
    : isList(bound) ? {label: "Its place in the list", options: additions}
    : {label: "It has a policy already", prompt: compared && "Choose a place",
      options: {...additions, replace: `Replace ${names}`}}
  const isUncompared = (/** @type {string | undefined} */ place) => compared && place && place !== compared
  const options = Object.fromEntries(Object.entries(choice.options)
    .map(([place, text]) => [place, isUncompared(place) ? `${text} (not compared)` : text]))
  return html`<div onChange=${(/** @type {any} */ event) => onChoice(event.target.value)}>
    <${Choice} name="step" value=${value} ...${choice} options=${options} /></div>
    <div aria-live="polite">${isUncompared(value) &&
      warning("The shadow was not compared at this place, so its results may not apply.")}</div>`
}

/**
 * Names the binding that next replaces, if any, and shows the configuration that is lost with it.
 * @param {{of?: Binding, next: Binding, owner: User & Seen, role: string}} props
 */
export const Replaces = ({of, next, owner, role}) => of && html`
  <p>This replaces the ${isList(owner.definition[role]) ? "step" : role} ${of.name} of ${title(owner)}.</p>
  ${of.config && of.config !== next.config && html`<p>This configuration is deleted:</p>
    <p class="mono output">${of.config}</p>`}`

/** @type {Record<string, string>} */
export const onFault = {"": "deny the request", allow_requested: "allow what it asked for", unavailable: "answer 503, to be retried"}

/** @type {Record<string, string>} */
export const isolations = {"": "pooled instances", fresh: "a fresh instance each time"}

/** @type {(policy: Policy, pin?: string | null) => Version | undefined} without a pin, the active version */
export const versionOf = (policy, pin) => policy.versions.find(v => v.sha256.startsWith(pin ?? ""))

/** @type {(policy: Policy, version: Version) => User[]} the bindings that run a version, shadows included */
export const usersOf = (policy, {sha256}) =>
  policy.used_by.filter(user => versionOf(policy, user.version)?.sha256 === sha256)

/** @type {(versions: Version[]) => Version[]} */
export const newestFirst = versions => versions.toSorted((a, b) => Date.parse(b.at) - Date.parse(a.at))

/** @type {(policy: Policy, pin?: string) => Version[]} those uploaded before a version, the newest first */
export const earlierVersions = (policy, pin) =>
  newestFirst(policy.versions).filter(v => new Date(v.at) < new Date(versionOf(policy, pin)?.at ?? 0))

/** @type {(version: Version) => string} */
const describeUpload = version => `uploaded ${exact(version.at)}${version.by ? " by " + version.by : ""}`

/** @type {(policy: Policy) => User[]} the bindings that an activation switches, shadows included */
const followers = policy => policy.used_by.filter(user => !user.version)

/** @type {(policy: Policy, user: User) => User[]} the followers but for the shadow of user, and the step that it replaces */
const otherFollowers = (policy, user) => followers(policy)
  .filter(other => title(other) !== title(user) || !other.shadow && other.step !== user.step)

/** @type {(policy: Policy) => User[]} the bindings on which the active version decides, pinned or not */
const decidedByActive = policy => usersOf(policy, policy.versions[0]).filter(user => !user.shadow)

/** @type {(policy: Policy, version: Version) => boolean} whether version is earlier than an active one that decides */
export const isRollback = (policy, version) =>
  decidedByActive(policy).length > 0 && earlierVersions(policy).includes(version)

/** @type {Record<string, string>} */
const bindingDefaults = {config: "", on_fault: "deny", timeout: "50ms", isolation: "pooled"}

/** @type {(policy: Policy, present: Binding | undefined, next: Binding) => boolean} next is a binding of policy */
export const decidesAlike = (policy, present, next) => present?.name === policy.name &&
  versionOf(policy, present.version) === versionOf(policy, next.version) &&
  Object.entries(bindingDefaults).every(([field, usual]) => (present[field] || usual) === (next[field] || usual))

/** @param {{children: unknown}} props children say why, and what would change a decision */
export const NoChange = ({children}) => html`<p class="warned"><${Icon} of="warn" />
  <span><b>This changes no decision.</b> ${children}</span></p>`

/**
 * Warns before an activation that the version was rolled back, and names the stored versions that it deletes.
 * @param {{policy: Policy, version: Version}} props
 */
function ActivationWarnings({policy, version}) {
  const {policies = new Map()} = useTopic("policies")
  const deleted = deletedByActivating(policy, version, [...policies.values()]).map(v => short(v.sha256))
  return [
    policy.rolled_back?.includes(version.sha256) &&
      warning(`${short(version.sha256)} was rolled back earlier, so it may be faulty.`),
    deleted.length > 0 &&
      warning(`The activation deletes the stored version${deleted.length > 1 ? "s" : ""} ${deleted.join(", ")}.`),
  ]
}

/** @type {(policy: Policy, sha256: string) => Promise<any>} */
const activate = (policy, sha256) => saveOnce(seenIn("policies", policy), "PUT", {sha256})

/**
 * Returns a dialog that runs only if the active version and the bindings are still those that it describes. run gets
 * the present policy, so that an inactive upload, which changes the revision, does not delay a rollback.
 * @param {Policy} policy
 * @param {{title: string, verb: string, body: unknown, run: (form: Record<string, string>, present: Policy) => any}} dialog
 */
function guarded(policy, dialog) {
  const state = (/** @type {Policy} */ p) => JSON.stringify([p.versions[0].sha256, p.used_by])
  const run = async (/** @type {Record<string, string>} */ form) => {
    const present = await api("GET", at("policies", policy.name))
    if (state(present) === state(policy)) return dialog.run(form, present)
    throw conflict(seenIn("policies", policy), seenIn("policies", present))
  }
  return {...dialog, run}
}

/**
 * Asks before it makes a stored version the active one.
 * @param {Policy} policy
 * @param {Version} version
 */
export function askToActivate(policy, version) {
  const {sha256} = version
  const pinned = policy.used_by.filter(user => user.version)
  const remedy = pinned.some(user => !user.shadow)
    ? "Activating never moves a pin. To move one, use “Roll back…” or “Settings…” of its binding."
    : "No semaphore has this policy yet. To let it decide, use “Bind…”, or enforce its shadow."
  ask(guarded(policy, {
    title: `Activate ${policy.name} ${short(sha256)}?`, verb: "Activate the version",
    body: html`
      ${followers(policy).some(user => !user.shadow)
        ? html`<p>Bindings that follow the active version use it for new requests at once.</p>`
        : html`<${NoChange}>${remedy}<//>`}
      <${Pairs} of=${{"Switch to it": list(followers(policy)), "Stay pinned": list(pinned)}} />
      <${ActivationWarnings} policy=${policy} version=${version} />`,
    run: (_, present) => activate(present, sha256).catch(async error => {
      if (error.kind === "invalid_module") await checkConfigurations(policy, sha256, followers(policy))
      throw error
    }),
  }))
}

/** @param {{name: string, value: string, label: string, hint: string, chosen?: boolean}} props */
const Radio = ({name, value, label, hint, chosen}) => html`<label class="field">
  <input type="radio" name=${name} value=${value} defaultChecked=${chosen} required />
  <span>${label}</span><small>${hint}</small></label>`

/**
 * Reach says how an enforced shadow gets a version that is not active. If others would switch with it, the operator
 * must choose, and the form has the field reach: all or pin.
 * @param {{policy: Policy, user: User}} props
 */
function Reach({policy, user}) {
  const others = otherFollowers(policy, user)
  if (!others.length) return html`<p>The version becomes the active one, and ${title(user)} follows it.</p>`
  return html`<fieldset><legend>Others follow the active version too: ${list(others)}.</legend>
    <${Radio} name="reach" value="all" label="Activate it for all"
      hint="${title(user)} and these others switch at once." />
    <${Radio} name="reach" value="pin" label="Pin only ${title(user)}"
      hint="The active version stays ${short(policy.versions[0].sha256)}." />
  </fieldset>`
}

/**
 * Says what a binding's configuration was before, as far as the events tell.
 * @param {{policy: Policy, user: User, isAmbiguous: boolean}} props
 */
function EarlierConfiguration({policy, user, isAmbiguous}) {
  const events = [...useTopic("events").events?.values() ?? []]
  // An event names a step only by its policy.
  const last = isAmbiguous ? undefined : events.findLast(e => e[user.template ? "template" : "semaphore"] === user.semaphore &&
    (user.step ? e.previous_policy?.name === policy.name || e.reason?.includes(`policy[${policy.name}].config `)
      : e.previous_policy || /policy\.(config|name) /.test(e.reason)))
  const previous = last?.previous_policy
  // An event that release 0.11 stored has the earlier configuration only in its reason.
  const earlier = previous
    ? previous.name === policy.name && (previous.config ?? "")
    : !last?.reason.includes("policy.name ") && unquote(last?.reason.match(/policy\.config (.+?) → /)?.[1])
  return html`<p class="hint">If the configuration changed with the version, put the earlier one back.
      ${earlier === "" ? " Before its last change, it was empty." : earlier && " Before its last change, it was:"}</p>
    ${earlier && html`<p class="mono output pasteable">${earlier}</p>`}`
}

/**
 * Returns the text of a value that Go has quoted in an event's reason. If the value has an escape that JSON lacks, such
 * as \x01, it stays quoted.
 * @type {(value?: string) => string | undefined}
 */
const unquote = value => value === "none" ? "" : /^"([^"\\]|\\["\\nrtu])*"$/.test(value ?? "") ? JSON.parse(value ?? "") : value

/** @typedef {{version: Version, resume: () => Promise<void>}} ForAll a rollback for all that waits for one binding */

/**
 * Asks before it gives one binding an earlier version and a configuration, in one step.
 * @type {(policy: Policy, user: User, forAll?: ForAll) => Promise<void>}
 */
export const askToRollBack = askAfter(async (policy, user, forAll) => {
  const owner = await readOwner(user)
  const runsActive = versionOf(policy, user.version) === policy.versions[0]
  // The server knows only what was active before, and not what another pin has replaced.
  // A guess could be the faulty version from which that binding was rolled back.
  const preselected = forAll?.version.sha256 ?? (runsActive && policy.rollback_sha256)
  const earlier = forAll ? [forAll.version] : earlierVersions(policy, user.version)
  const later = policy.versions.filter(v => !forAll && !earlier.includes(v) && v !== versionOf(policy, user.version))
  const versions = [...earlier, ...later]
  const label = (/** @type {Version} */ v) => short(v.sha256) + (v === policy.versions[0] ? ", the active version"
    : v.sha256 === policy.rollback_sha256 ? ", active before" : later.includes(v) ? ", a later upload" : "") +
    (policy.rolled_back?.includes(v.sha256) ? ", was rolled back" : "")
  const activates = !forAll && !user.version && followers(policy).length === 1
  const deciding = decidedByActive(policy)
  const offersAll = !forAll && deciding.length > 1 && deciding.includes(user)
  const goToAll = (/** @type {any} */ {target: {form}}) => {
    const chosen = versions.find(v => v.sha256 === new FormData(form).get("version"))
    return chosen ? askToRollBackAll(policy.name, chosen) : form.reportValidity()
  }
  const outcome = activates ? `The version becomes the active one, and ${title(user)} follows it.`
    : forAll ? `${title(user)} is pinned to the version at once. The rollback for all goes on afterwards.`
    : `Only ${title(user)} changes, and is pinned to the version.`
  const Body = () => {
    const [chosen, setChosen] = useState(preselected)
    const activated = activates && versions.find(v => v.sha256 === chosen)
    return html`<p>${outcome}${" "}
        ${offersAll && html`<button type="button" class="link" onClick=${goToAll}>Roll back for all…</button>`}</p>
      <fieldset onChange=${(/** @type {any} */ event) => setChosen(event.target.value)}>
        <legend>Version</legend>${versions.map(v => html`<${Radio}
        name="version" value=${v.sha256} label=${label(v)} hint=${describeUpload(v)} chosen=${v.sha256 === preselected} />`)}
      </fieldset>
      <div aria-live="polite">${activated && html`<${ActivationWarnings} policy=${policy} version=${activated} />`}</div>
      <${Configuration} value=${stepFor(owner.definition.policy, policy.name, user.step)?.config} />
      <${EarlierConfiguration} policy=${policy} user=${user} isAmbiguous=${isRepeated(owner.definition.policy, policy.name)} />`
  }
  return guarded(policy, {
    title: `Roll back ${policy.name} on ${titleWithStep(user)}?`, verb: "Roll back the binding",
    body: Body,
    run: async ({version, config}, present) => {
      const saved = await saveStep(owner, user, {name: policy.name, version, config}).catch(error => {
        if (error.field !== "config") throw error
        throw new Error(`Nothing was changed. Enter a configuration that ${short(version)} accepts (${error.message}).`)
      })
      if (forAll) return forAll.resume()
      if (activates) await activateAndUnpin(present, user, version, seenIn(owner.list, saved))
    },
  })
})

/**
 * Returns the bindings with whose configuration a version does not start. It leaves out those for which that cannot be
 * found out, because the server checks each change anyway.
 * @param {Policy} policy
 * @param {string} version
 * @param {User[]} users
 */
async function refusedBy(policy, version, users) {
  const refuses = async (/** @type {User} */ user) => {
    const config = bindingOf((await readOwner(user)).definition, user)?.config
    const answer = await api("POST", at("policies", policy.name, "/evaluate"), {version, config})
    return answer.fault && !answer.evaluate_ns // It failed before it saw the request.
  }
  const refusals = await Promise.all(users.map(user => !user.shadow && refuses(user).catch(() => false)))
  return users.filter((_, i) => refusals[i])
}

/** @type {(policy: Policy, version: string, users: User[]) => Promise<void>} fails if version refuses any of users */
async function checkConfigurations(policy, version, users) {
  const refused = await refusedBy(policy, version, users)
  if (!refused.length) return
  throw new Error(`Nothing was changed, because ${short(version)} refuses the configuration of ${list(refused)}. ` +
    "First use “Settings…” of each to pin it to this version, with a configuration that the version accepts.")
}

/**
 * Returns a function that reports the failure of a later part of a change. done says what the earlier parts have done.
 * @type {(subject: string, participle: string, done?: string) => (error: any) => void}
 */
const warnUnless = (subject, participle, done) => error => {
  const result = error.may_be_applied ? `it is unknown whether ${subject} was ${participle}` : `${subject} was not ${participle}`
  unshownWarnings.add(`${done ? `${done}, but ${result}` : capitalized(result)}: ${error.message}`)
}

/**
 * Sets the pin of each binding, and warns of each that it could not change.
 * @param {Policy} policy
 * @param {User[]} users
 * @param {string} version is empty to follow the active version
 */
async function movePins(policy, users, version) {
  for (const user of users) {
    try {
      const owner = await readOwner(user)
      const now = bindingOf(owner.definition, user)
      if (now?.name !== policy.name || now.version !== user.version) throw new Error("Somebody has changed it meanwhile.")
      await saveStep(owner, user, {name: policy.name, version})
    } catch (error) {
      warnUnless(`the pin of ${titleWithStep(user)}`, version ? `changed to ${short(version)}` : "removed")(error)
    }
  }
}

/**
 * Asks before it activates an earlier version, and moves the pins of the active version to it. It changes no
 * configuration. So a binding whose configuration that version refuses is first rolled back alone, which pins it.
 * wentAhead has the followers that were rolled back alone, which follow again in the end.
 * @type {(name: string, version: Version, wentAhead?: User[]) => Promise<void>}
 */
export const askToRollBackAll = askAfter(async (name, version, wentAhead = []) => {
  const policy = /** @type {Policy} */ (await api("GET", at("policies", name)))
  const [from, to] = [short(policy.versions[0].sha256), short(version.sha256)]
  const deciding = decidedByActive(policy)
  const refused = await refusedBy(policy, version.sha256, deciding)
  const pins = deciding.filter(user => user.version)
  const unpins = usersOf(policy, version).filter(user => !user.shadow && wentAhead.map(idOf).includes(idOf(user)))
  const stay = policy.used_by.filter(user => user.version && !pins.includes(user) && !unpins.includes(user))
  const rollBackAlone = (/** @type {User} */ user) => askToRollBack(policy, user, {
    version,
    resume: () => askToRollBackAll(name, version, user.version ? wentAhead : [...wentAhead, user]),
  })
  const refusals = html`<p class="warned"><${Icon} of="warn" />
      <span><b>${to} refuses the configuration of these bindings.</b> Roll back each of them first.</span></p>
    <ul class="refusals">${refused.map(user => html`<li key=${idOf(user)}><${Name} of=${titleWithStep(user)} />
      <button type="button" class="small" onClick=${() => rollBackAlone(user)}>Roll back…</button></li>`)}</ul>`
  const dialogTitle = `Roll back ${name} to ${to} for all?`
  if (refused.some(user => !user.version)) { // The server would refuse the activation.
    return {title: dialogTitle, body: refusals}
  }
  return guarded(policy, {
    title: dialogTitle, verb: "Roll back for all",
    body: html`<p>${to}, ${describeUpload(version)}, becomes the active version. No configuration changes.</p>
      <${Pairs} of=${{
        "Switch to it": list(followers(policy)),
        "Follow again": list(unpins),
        "Stay pinned": stay.map(user => `${list([user])} to ${short(user.version ?? "")}`).join(", "),
      }} />
      ${pins.length > 0 && html`<label class="field"><input type="checkbox" name="pins" defaultChecked />
        <span>Also move the pins of ${list(pins)}</span>
        <small>Otherwise ${from} goes on deciding there.
          ${" "}Pinned bindings also miss the next activation, until you unpin them with “Settings…”.</small></label>`}
      <${ActivationWarnings} policy=${policy} version=${version} />
      ${refused.length > 0 && refusals}`,
    run: async (form, present) => {
      await activate(present, version.sha256).catch(error => {
        if (error.status !== 403) throw error
        throw new Error(`${error.message}. To roll back one binding, use “Roll back…” in its row.`)
      })
      await movePins(policy, form.pins ? pins : [], version.sha256)
      await movePins(policy, unpins, "")
    },
  })
})

/**
 * Activates the version that a binding was just pinned to, and lets the binding follow it. Because the pin comes first,
 * no request meets the new version with the old configuration, or the old version with the new one.
 * @param {Policy} policy
 * @param {User} user
 * @param {string} sha256
 * @param {Seen} owner the semaphore or the template of user, with the pin
 */
function activateAndUnpin(policy, user, sha256, owner) {
  const pinned = `${title(user)} is now pinned to ${short(sha256)}`
  const unpin = () => saveStep(owner, user, {name: policy.name, version: ""})
    .catch(warnUnless("the pin", "removed after the activation", pinned))
  return activate(policy, sha256).then(unpin, warnUnless("that version", "activated", pinned))
}

/**
 * Asks before it makes a shadow the policy, with all its settings.
 * @type {(policy: Policy, comparison: User) => Promise<void>}
 */
export const askToEnforce = askAfter(async (policy, comparison) => {
  const owner = await readOwner(comparison)
  const {policy: bound, shadow} = owner.definition
  const sha256 = shadow?.name === policy.name && versionOf(policy, shadow.version)?.sha256
  if (!sha256) throw new Error(`Somebody has removed or replaced the shadow of ${title(comparison)}.`)
  const {name, config = "", on_fault = "", timeout = null, isolation = ""} = shadow // A PATCH keeps what it does not name.
  const planFor = (/** @type {string | undefined} */ place) => {
    const replaced = replacedAt(bound, name, place)
    const number = Number(place) || stepsOf(bound).findIndex(step => step.name === name) + 1
    const user = {...comparison, step: isList(bound) ? number : undefined} // This is the binding that the shadow becomes.
    const staysPinned = Boolean(replaced?.version) && !policy.builtin
    const version = staysPinned || sha256 !== policy.versions[0].sha256 ? sha256 : ""
    return {replaced, user, version, activates: Boolean(version) && !staysPinned}
  }
  const compared = comparedPlace(bound, name)
  const Body = () => {
    // The other policy may be a guard, such as builtin:hours, which one click must not remove.
    // Adding the shadow instead was never compared, and a copy of a policy would then apply each weight twice.
    const [place, setPlace] = useState(compared === "replace" ? undefined : compared)
    const {replaced, user, version, activates} = planFor(place)
    return html`<p>The shadow becomes a policy that decides. Leases keep the weight they have.</p>
      <${Place} name=${name} bound=${bound} value=${place} compared=${compared} onChoice=${setPlace} />
      <${Pairs} of=${{
        Version: !activates && versionText(version),
        Configuration: config && html`<span class="mono output">${config}</span>`,
        "If it fails": onFault[on_fault] ?? onFault[""],
        Timeout: timeout ?? "50ms",
        Isolation: isolations[isolation] ?? isolations[""],
      }} />
      <${Replaces} of=${replaced} owner=${{...owner, ...comparison}} role="policy" next=${shadow} />
      ${activates && html`<${Reach} policy=${policy} user=${user} />
        <${ActivationWarnings} policy=${policy} version=${versionOf(policy, sha256)} />`}
      ${decidesAlike(policy, replaced, shadow) && html`<${NoChange}>
        The same version already decides here, with the same settings. Shadow another version or configuration first.<//>`}`
  }
  return guarded(policy, {
    title: `Enforce ${name} ${short(sha256)} on ${title(comparison)}?`, verb: "Enforce the version",
    body: Body,
    run: async ({reach, step}, presentPolicy) => {
      const {user, version, activates} = planFor(step)
      const binding = {name, version, config, on_fault, timeout, isolation, step}
      if (reach === "all") await checkConfigurations(policy, sha256, otherFollowers(policy, user))
      const saved = await saveOnce(owner, "PATCH", {policy: patchOfStep(bound, binding), shadow: null})
      if (activates && reach !== "pin") await activateAndUnpin(presentPolicy, user, sha256, seenIn(owner.list, saved))
    },
  })
})
