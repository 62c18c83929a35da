// The dialogs that give a semaphore or a template its policy or its shadow, and the dialog that edits such a binding.
// Each shows every field that it writes, and fills them only from the chosen semaphore. Each reads the present state
// first, because a page that is behind would make it write old settings back.
import {useState} from "preact/hooks"
import {Configuration, pathOf, short} from "./decisions.js"
import {api, at} from "./live.js"
import {createThen, Detaches} from "./operate.js"
import {change, Choice, decidesAlike, isolations, NoChange, onFault, title, versionText} from "./rollout.js"
import {bindingOf, isList, policyNames, stepFor, stepsOf} from "./steps.js"
import {ask, Field, html} from "./ui.js"

/** @typedef {import("./rollout.js").Policy} Policy */
/** @typedef {import("./rollout.js").User} User */
/** @typedef {import("./steps.js").Binding} Binding */
/** @typedef {User & {definition: any, follows?: string}} Target follows names a semaphore's template */
/**
 * @typedef {object} Form what one of the dialogs shows
 * @property {string} heading
 * @property {string} verb the text of its button
 * @property {"policy" | "shadow"} role the field of the definition that it writes
 * @property {Policy} policy
 * @property {Target[]} targets
 * @property {User} [preselected]
 * @property {string} pin the preselected version, or "" to follow the active version
 * @property {string[]} pins the versions that can be pinned
 * @property {Binding} [editing] the existing binding, if the dialog edits one
 */

const roles = {
  policy: {
    effect: "It decides what new requests weigh. Leases keep the weight they have.",
    faultLabel: "If the policy fails",
  },
  shadow: {
    effect: "It is asked about each request and decides nothing. You see here what it would have decided differently.",
    faultLabel: "If it fails, once enforced",
  },
}

/**
 * Lets a version decide. A version that is not active gets pinned.
 * @param {Policy} shownPolicy
 * @param {string} sha256 of the version, or "" for a built-in policy
 * @param {Map<string, any>} semaphores as the page has them
 */
export async function askToBind(shownPolicy, sha256, semaphores) {
  const choices = await readChoices(shownPolicy, sha256, semaphores)
  const {policy, pin} = choices
  const name = `${policy.name} ${short(sha256)}`
  if (pin) {
    show({...choices, role: "policy", heading: `Pin ${name}`, verb: "Pin the version", preselected: enforcedOn(policy)})
    return
  }
  // Nothing is preselected, because any guess for a new binding is a risk.
  const verb = policy.builtin ? "Bind the policy" : "Bind the version"
  show({...choices, role: "policy", heading: `Bind ${name}`, verb})
}

/** @type {typeof askToBind} runs a version as a shadow */
export async function askToShadow(shownPolicy, sha256, semaphores) {
  const choices = await readChoices(shownPolicy, sha256, semaphores)
  const heading = `Run ${shownPolicy.name} ${short(sha256)} as a shadow`
  show({...choices, role: "shadow", heading, verb: "Run the shadow", preselected: enforcedOn(choices.policy)})
}

/** @type {(shownPolicy: Policy, user: User) => Promise<void>} */
export async function askToEditBinding(shownPolicy, user) {
  const policy = await readPolicy(shownPolicy)
  const {definition} = await api("GET", pathOf(user))
  const editing = bindingOf(definition, user) ?? {}
  const pin = editing.version ?? ""
  show({
    heading: `${policy.name} on ${title(user)}`,
    verb: "Save the binding",
    role: user.shadow ? "shadow" : "policy",
    policy,
    targets: [{...user, definition}],
    preselected: user,
    pin,
    pins: policy.versions.map(v => pin && v.sha256.startsWith(pin) ? pin : v.sha256),
    editing,
  })
}

/** @type {(policy: Policy) => User | undefined} where a shadow or a pin is usually meant to go */
const enforcedOn = policy => policy.used_by.find(user => !user.shadow)

/** @type {(shownPolicy: Policy) => Promise<Policy>} */
const readPolicy = shownPolicy => api("GET", at("policies", shownPolicy.name)).catch(() => shownPolicy)

/**
 * Returns what a new binding can choose from. It ignores failed reads, because saving will say what is wrong.
 * @param {Policy} shownPolicy
 * @param {string} sha256
 * @param {Map<string, any>} shownSemaphores
 */
async function readChoices(shownPolicy, sha256, shownSemaphores) {
  /** @type {(list: string, fallback: any[]) => Promise<any[]>} */
  const readList = (list, fallback) => api("GET", `${list}?count=1000`).then(page => page.items, () => fallback)
  const policy = await readPolicy(shownPolicy)
  const templates = await readList("templates", [])
  const semaphores = await readList("semaphores", [...shownSemaphores.values()])
  const targets = [
    ...templates.map(({pattern, definition}) => ({semaphore: pattern, template: true, definition})),
    ...semaphores.map(({name, definition, status}) => ({semaphore: name, follows: status.template, definition})),
  ]
  const active = policy.versions[0].sha256
  return {policy, targets, pin: sha256 === active ? "" : sha256, pins: [sha256 || active]}
}

/** @param {Form} form */
function show(form) {
  if (form.targets.length === 0) {
    offerFirstSemaphore(form)
    return
  }
  ask({
    title: form.heading,
    verb: form.verb,
    body: html`<${Body} form=${form} />`,
    run: (/** @type {Record<string, string>} */ fields) => saveBinding(form, fields),
  })
}

/** @param {Form} form which is shown once the semaphore exists */
function offerFirstSemaphore(form) {
  ask({
    title: form.heading,
    body: html`<p>There is no semaphore yet that could have a policy. Make one, and then continue here.</p>`,
    verb: "New semaphore…",
    run: () => createThen(({name, definition}) => {
      const target = {semaphore: name, definition}
      show({...form, targets: [target], preselected: target})
    }),
  })
}

/** @type {(form: Form, text: string) => Target | undefined} */
const findTarget = (form, text) => form.targets.find(target => title(target) === text)

/** @type {(form: Form, fields: Record<string, string>) => Promise<any>} */
function saveBinding(form, {target: chosen, version = "", timeout, step, ...settings}) {
  const target = /** @type {Target} */ (findTarget(form, chosen))
  const defaultStep = isList(target.definition[form.role]) ? "same" : undefined
  const binding = {name: form.policy.name, version, timeout: timeout || null, ...settings, step: step || defaultStep}
  return change(target, {[form.role]: binding})
}

/** @param {{form: Form}} props */
function Body({form}) {
  const [target, setTarget] = useState(form.preselected && findTarget(form, title(form.preselected)))
  const chosen = target ? title(target) : ""
  const choose = (/** @type {any} */ event) => setTarget(findTarget(form, event.target.value))
  return html`
    <p>${roles[form.role].effect}</p>
    <label class="field"><span>Semaphore</span>
      <select name="target" required value=${chosen} onChange=${choose}>
        ${!form.editing && html`<option value="" disabled>Choose a semaphore or a template</option>`}
        ${form.targets.map(title).map(text => html`<option value=${text}>${text}</option>`)}</select></label>
    ${target && html`<${Settings} key=${chosen} form=${form} target=${target} />`}`
}

/** @param {{form: Form, target: Target}} props */
function Settings({form: {policy, role, pin, pins, editing}, target}) {
  const {definition} = target
  const [addsStep, setAddsStep] = useState(false)
  const [typed, setTyped] = useState(/** @type {Binding | undefined} */ (undefined))

  // The configuration comes only from a binding of this policy. The other settings come from the replaced binding.
  const present = editing ?? stepFor(definition[role], policy.name)
  const replaced = addsStep ? undefined : present
  const own = [present, ...stepsOf(definition.policy), definition.shadow].find(binding => binding?.name === policy.name)
  const config = (own ?? policy.builtin)?.config
  const {on_fault, timeout, isolation} = replaced ?? own ?? {}

  const next = typed ?? {version: pin, config, on_fault, timeout, isolation}
  const changesNothing = decidesAlike(policy, stepFor(definition.policy, policy.name), next)
  const versions = Object.fromEntries(["", ...pins].map(version => [version, versionText(version)]))
  return html`
    ${role === "policy" && html`<${Place} name=${policy.name} bound=${definition.policy} onChoice=${setAddsStep} />`}
    <div onInput=${(/** @type {any} */ event) => setTyped(Object.fromEntries(new FormData(event.target.form)))}>
      <${Configuration} value=${config} />
      <div class="fields" key=${[on_fault, timeout, isolation].join()}>
        ${!policy.builtin && html`<${Choice} name="version" label="Version" value=${pin} options=${versions} />`}
        <${Choice} name="on_fault" label=${roles[role].faultLabel} value=${on_fault} options=${onFault} />
        <${Field} name="timeout" label="Timeout" placeholder="50ms" defaultValue=${timeout} />
        <${Choice} name="isolation" label="Isolation" value=${isolation} options=${isolations} />
      </div></div>
    ${replaced && !editing && html`<p>
      This replaces the ${isList(definition[role]) ? "step" : role} ${replaced.name} of ${title(target)}.</p>`}
    <div aria-live="polite">${changesNothing && html`<${NoChange}>
      The same version already decides on ${title(target)}, with the same settings.
      Choose another version, or change a setting.<//>`}</div>
    <${Detaches} template=${target.follows} />`
}

/**
 * Asks where the policy name goes, if the semaphore has only other policies.
 * @param {{name: string, bound?: Binding, onChoice: (addsStep: boolean) => void}} props
 */
function Place({name, bound, onChoice}) {
  if (!bound || stepsOf(bound).some(step => step.name === name)) return null
  const names = policyNames(bound)
  const additions = {last: `Add this one after ${names}`, first: `Add this one before ${names}`}
  const choice = isList(bound)
    ? {label: "Its place in the list", options: additions}
    : {label: "It has a policy already", options: {"": `Replace ${names}`, ...additions}}
  return html`<div onChange=${(/** @type {any} */ event) => onChoice(event.target.value !== "")}>
    <${Choice} name="step" ...${choice} /></div>`
}
