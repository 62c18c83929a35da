// The dialogs that change which version of a policy decides: activate, enforce and roll back.
// Each says beforehand whose requests it affects. None moves a pin that the operator did not choose.
import {pathOf, short} from "./decisions.js"
import {api, at} from "./live.js"
import {save} from "./operate.js"
import {ask, exact, html, Icon, Pairs} from "./ui.js"

/** @typedef {{semaphore: string, template?: boolean, shadow?: boolean, version?: string}} User an item of used_by */
/** @typedef {{sha256: string, at: string}} Version */
/** @typedef {{name: string, versions: Version[], used_by: User[], builtin?: object}} Policy the active version first */
/** @typedef {Record<string, string | null | undefined>} Binding as a definition or a form has it */

/** @type {(user: User, definition: object) => Promise<any>} */
export const change = (user, definition) => api("PATCH", pathOf(user), definition)

/** @type {(user: User, rev: number, definition: object) => Promise<any>} fails unless user still has that revision */
const changeAt = ({semaphore, template}, rev, definition) =>
  save({list: template ? "templates" : "semaphores", name: semaphore, rev}, "PATCH", definition)

/** @type {(user: User) => string} */
export const title = user => user.semaphore + (user.template ? " (template)" : "")

/** @type {(users: User[]) => string} */
const list = users => users.map(user => title(user) + (user.shadow ? " (shadow)" : "")).join(", ")

/** @type {(version?: string | null) => string} says which version a binding uses */
export const versionText = version => version ? `pinned to ${short(version)}` : "follows the active version"

/** @param {{name: string, label: string, value?: string, options: Record<string, string>}} props options are texts by value */
export const Choice = ({name, label, value, options}) => html`<label class="field"><span>${label}</span><select name=${name}>
  ${Object.entries(options).map(([option, text]) => html`<option value=${option} defaultSelected=${option === value}>${text}</option>`)}</select></label>`

/** @type {Record<string, string>} */
export const onFault = {"": "deny the request", allow_requested: "allow what it asked for", unavailable: "answer 503, to be retried"}

/** @type {Record<string, string>} */
export const isolations = {"": "pooled instances", fresh: "a fresh instance each time"}

/** @type {(policy: Policy, pin?: string | null) => Version | undefined} without a pin, the active version */
const versionOf = (policy, pin) => policy.versions.find(v => v.sha256.startsWith(pin ?? ""))

/** @type {(policy: Policy, pin?: string) => Version[]} those uploaded before a version, in the policy's order */
export const earlierVersions = (policy, pin) =>
  policy.versions.filter(v => new Date(v.at) < new Date(versionOf(policy, pin)?.at ?? 0))

/** @type {(policy: Policy) => User[]} the bindings that an activation switches, shadows included */
const followers = policy => policy.used_by.filter(user => !user.version)

/** @type {(policy: Policy) => boolean} */
const activeDecides = policy => followers(policy).some(user => !user.shadow)

/** @type {(policy: Policy, version: Version) => boolean} whether activating a version lets an earlier one decide */
export const isRollback = (policy, version) => activeDecides(policy) && earlierVersions(policy).includes(version)

/** @type {Record<string, string>} */
const bindingDefaults = {config: "", on_fault: "deny", timeout: "50ms", isolation: "pooled"}

/** @type {(policy: Policy, present: Binding | undefined, next: Binding) => boolean} next is a binding of policy */
export const decidesAlike = (policy, present, next) => present?.name === policy.name &&
  versionOf(policy, present.version) === versionOf(policy, next.version) &&
  Object.entries(bindingDefaults).every(([field, usual]) => (present[field] || usual) === (next[field] || usual))

/** @param {{children: unknown}} props children say why, and what would change a decision */
export const NoChange = ({children}) => html`<p class="warned"><${Icon} of="warn" />
  <span><b>This changes no decision.</b> ${children}</span></p>`

/** @type {(policy: Policy, sha256: string) => Promise<any>} */
const activate = (policy, sha256) => api("PUT", at("policies", policy.name), {sha256})

/**
 * Opens a dialog that runs only if the active version and the bindings are still those that it describes.
 * @param {Policy} policy
 * @param {{title: string, verb: string, body: unknown, run: (form: Record<string, string>) => Promise<any>}} dialog
 */
function askAbout(policy, dialog) {
  const state = (/** @type {Policy} */ p) => JSON.stringify([p.versions[0].sha256, p.used_by])
  const run = async (/** @type {Record<string, string>} */ form) => {
    if (state(await api("GET", at("policies", policy.name))) === state(policy)) return dialog.run(form)
    throw new Error(`Somebody has changed ${policy.name} or its bindings meanwhile. Cancel, and start again.`)
  }
  ask({...dialog, run})
}

/**
 * Asks before it makes a stored version the active one.
 * @param {Policy} policy
 * @param {Version} version
 */
export function askToActivate(policy, version) {
  const {sha256} = version
  const verb = isRollback(policy, version) ? "Roll back to" : "Activate"
  const pinned = policy.used_by.filter(user => user.version)
  const remedy = pinned.some(user => !user.shadow)
    ? "Activating never moves a pin. To move one, use “Roll back…” or “Settings…” of its binding."
    : "No semaphore has this policy yet. To let it decide, use “Bind…”, or enforce its shadow."
  askAbout(policy, {
    title: `${verb} ${policy.name} ${short(sha256)}?`, verb: `${verb} the version`,
    body: html`
      ${activeDecides(policy) ? html`<p>Bindings that follow the active version use it for new requests at once.</p>`
        : html`<${NoChange}>${remedy}<//>`}
      <${Pairs} of=${{"Switch to it": list(followers(policy)), "Stay pinned": list(pinned)}} />`,
    run: () => activate(policy, sha256),
  })
}

/**
 * Reach says how one binding gets a version that is not active. If others would switch with it, the operator must
 * choose, and the form has the field reach: all or pin.
 * @param {{policy: Policy, user: User, endsShadow?: boolean}} props
 */
function Reach({policy, user, endsShadow}) {
  const others = followers(policy).filter(other => title(other) !== title(user) || other.shadow && !endsShadow)
  if (!others.length) return html`<p>The version becomes the active one, and ${title(user)} follows it.</p>`
  const option = (/** @type {string} */ value, /** @type {string} */ label, /** @type {string} */ hint) => html`
    <label class="field"><input type="radio" name="reach" value=${value} required />
      <span>${label}</span><small>${hint}</small></label>`
  return html`<fieldset><legend>Others follow the active version too: ${list(others)}.</legend>
    ${option("all", "Activate it for all", `${title(user)} and these others switch at once.`)}
    ${option("pin", `Pin only ${title(user)}`, `The active version stays ${short(policy.versions[0].sha256)}.`)}
  </fieldset>`
}

/**
 * Asks before it lets an earlier version decide for one binding.
 * @param {Policy} policy
 * @param {User} user
 */
export function askToRollBack(policy, user) {
  const uploaded = (/** @type {Version} */ v) => [v.sha256, `${short(v.sha256)}, uploaded ${exact(v.at)}`]
  const options = Object.fromEntries(earlierVersions(policy, user.version).map(uploaded))
  askAbout(policy, {
    title: `Roll back ${policy.name} on ${title(user)}?`, verb: "Roll back to the version",
    body: html`<${Choice} name="version" label="Earlier version" options=${options} />
      ${user.version ? html`<p>Only this pin moves. The active version and all other bindings stay as they are.</p>`
        : html`<${Reach} policy=${policy} user=${user} />`}`,
    run: ({version, reach}) => {
      if (user.version || reach === "pin") return change(user, {policy: {name: policy.name, version}})
      return activate(policy, version).catch(error => {
        if (error.status !== 403) throw error
        throw new Error(`${error.message}. To roll back only ${title(user)}, pin it with “Settings…”.`)
      })
    },
  })
}

/**
 * Activates the version that a binding was just pinned to, and lets the binding follow it. Because the pin comes first,
 * no request meets the new version with the old configuration, or the old version with the new one.
 * @param {Policy} policy
 * @param {User} user
 * @param {string} sha256
 * @param {number} rev the revision of user that has the pin
 */
async function activateAndUnpin(policy, user, sha256, rev) {
  try {
    await activate(policy, sha256)
    return await changeAt(user, rev, {policy: {name: policy.name, version: ""}})
  } catch (error) {
    const reason = /** @type {Error} */ (error).message
    return {warnings: [`${title(user)} was pinned to ${short(sha256)}, and could not be made to follow it: ${reason}`]}
  }
}

/**
 * Asks before it makes a shadow the policy, with all its settings.
 * @param {Policy} policy
 * @param {User} comparison
 */
export async function askToEnforce(policy, comparison) {
  const {rev, definition: {policy: present, shadow}} = await api("GET", pathOf(comparison))
  const sha256 = shadow?.name === policy.name && versionOf(policy, shadow.version)?.sha256
  if (!sha256) return // Somebody has just removed or replaced the shadow.
  const {name, config = "", on_fault = "", timeout = null, isolation = ""} = shadow // A PATCH keeps what it does not name.
  const staysPinned = Boolean(present?.version) && !policy.builtin
  const version = staysPinned || sha256 !== policy.versions[0].sha256 ? sha256 : ""
  const activates = Boolean(version) && !staysPinned
  const replaced = present && `, in place of ${present.name === name ? "the present binding" : present.name}`
  askAbout(policy, {
    title: `Enforce ${name} ${short(sha256)} on ${title(comparison)}?`, verb: "Enforce the version",
    body: html`<p>The shadow ends and becomes the policy${replaced}. Leases keep the weight they have.</p>
      <${Pairs} of=${{
        Version: !activates && versionText(version),
        Configuration: config && html`<span class="mono output">${config}</span>`,
        "If it fails": onFault[on_fault] ?? onFault[""],
        Timeout: timeout ?? "50ms",
        Isolation: isolations[isolation] ?? isolations[""],
      }} />
      ${activates && html`<${Reach} policy=${policy} user=${comparison} endsShadow />`}
      ${decidesAlike(policy, present, shadow) && html`<${NoChange}>
        The same version already decides here, with the same settings. Shadow another version or configuration first.<//>`}`,
    run: async ({reach}) => {
      const binding = {name, version, config, on_fault, timeout, isolation}
      const saved = await changeAt(comparison, rev, {policy: binding, shadow: null})
      return activates && reach !== "pin" ? activateAndUnpin(policy, comparison, sha256, saved.rev) : saved
    },
  })
}
