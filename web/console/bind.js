// The dialogs that give a semaphore or a template its policy or its shadow, and those that edit or remove a binding.
// Each shows every field that it writes, and fills those that were not typed from the chosen semaphore. Each reads the
// present state first, and saves only if that has not changed since.
import {useEffect, useState} from "preact/hooks"
import {conflict, readTemplates, save, seenIn} from "./conflicts.js"
import {Configuration, short} from "./decisions.js"
import {ask, askAfter} from "./dialog.js"
import {api, at} from "./live.js"
import {createThen} from "./operate.js"
import {
  Choice, decidesAlike, isolations, NoChange, onFault, Place, readOwner, Replaces, saveStep, title, titleWithStep,
  versionText,
} from "./rollout.js"
import {Declares} from "./settings.js"
import {isList, policyNames, replacedAt, stepFor, stepsOf} from "./steps.js"
import {count, Field, html, warning} from "./ui.js"

/** @typedef {import("./rollout.js").Policy} Policy */
/** @typedef {import("./rollout.js").User} User */
/** @typedef {import("./steps.js").Binding} Binding */
/** @typedef {User & import("./conflicts.js").Seen} Target */
/**
 * @typedef {object} Form what one of the dialogs shows
 * @property {string} heading
 * @property {string} verb the text of its button
 * @property {"policy" | "shadow"} role the field of the definition that it writes
 * @property {Policy} policy
 * @property {Target[]} targets
 * @property {boolean} [hasMore] whether there are more semaphores than targets has
 * @property {Target} [chosen]
 * @property {string} pin the preselected version, or "" to follow the active version
 * @property {string[]} pins the versions that can be pinned
 * @property {User} [editing] the existing binding that the dialog edits
 */

/** listedMax is the most items that the API has on a page. */
const listedMax = 1000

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
 * Lets a version decide. A version that is not active gets pinned. sha256 is "" for a built-in policy.
 * @type {(shownPolicy: Policy, sha256: string) => Promise<void>}
 */
export const askToBind = askAfter(async (shownPolicy, sha256) => {
  const choices = await readChoices(shownPolicy, sha256)
  const {policy, pin} = choices
  const name = `${policy.name} ${short(sha256)}`
  if (pin) {
    const chosen = await readEnforcedOn(policy)
    return dialogOf({...choices, role: "policy", heading: `Pin ${name}`, verb: "Pin the version", chosen})
  }
  // Nothing is preselected, because any guess for a new binding is a risk.
  const verb = policy.builtin ? "Bind the policy" : "Bind the version"
  return dialogOf({...choices, role: "policy", heading: `Bind ${name}`, verb})
})

/** @type {typeof askToBind} runs a version as a shadow */
export const askToShadow = askAfter(async (shownPolicy, sha256) => {
  const choices = await readChoices(shownPolicy, sha256)
  const heading = `Run ${shownPolicy.name} ${short(sha256)} as a shadow`
  const enforcedOn = await readEnforcedOn(choices.policy)
  const chosen = enforcedOn?.definition.shadow ? undefined : enforcedOn // Confirming would remove that shadow.
  return dialogOf({...choices, role: "shadow", heading, verb: "Run the shadow", chosen})
})

/** @type {(shownPolicy: Policy, user: User) => Promise<void>} */
export const askToEditBinding = askAfter(async (shownPolicy, user) => {
  const [policy, target] = await Promise.all([readPolicy(shownPolicy), readTarget(user)])
  return dialogOf({
    heading: `${policy.name} on ${titleWithStep(user)}`,
    verb: "Save the binding",
    role: user.shadow ? "shadow" : "policy",
    policy,
    targets: [target],
    chosen: target,
    pin: "",
    pins: policy.versions.map(v => v.sha256),
    editing: user,
  })
})

/** @type {(policy: Policy, user: User) => Promise<void>} */
export const askToUnbind = askAfter(async ({name}, user) => {
  const owner = await readOwner(user)
  const role = user.shadow ? "shadow" : "policy"
  const binding = () => stepFor(owner.definition[role], name, user.step)
  const isStep = () => isList(owner.definition[role])
  const checkBound = () => {
    if (binding()?.name !== name) throw new Error(`${name} is no longer the ${role} of ${title(user)}. Nothing was changed.`)
  }
  checkBound()
  return {
    title: `Unbind ${name} from ${titleWithStep(user)}?`,
    verb: user.shadow ? "Remove the shadow" : "Unbind the policy",
    danger: !user.shadow,
    body: () => html`<p>${user.shadow ? "New requests are no longer compared."
      : isStep() ? "The other policies of its list go on deciding." : "New requests weigh what they ask for."}
      ${" "}The configuration and the settings of this binding are deleted.</p>
      ${binding()?.name === name && binding()?.config && html`<p class="mono output">${binding()?.config}</p>`}`,
    run: () => {
      checkBound()
      return user.shadow ? save(owner, "PATCH", {shadow: null}) : saveStep(owner, user, {name, step: "remove"})
    },
  }
})

/** @type {(seen: import("./conflicts.js").Seen) => Target} */
const targetOf = seen => ({...seen, semaphore: seen.name, template: seen.list === "templates"})

/** @type {(semaphore: any) => Target} */
const semaphoreTarget = semaphore => targetOf(seenIn("semaphores", semaphore))

/** @type {(user: User) => Promise<Target>} */
const readTarget = user => readOwner(user).then(targetOf)

/** @type {(policy: Policy) => Promise<Target | undefined>} where a shadow or a pin is usually meant to go */
async function readEnforcedOn(policy) {
  const user = policy.used_by.find(user => !user.shadow)
  return user && readTarget(user)
}

/** @type {(shownPolicy: Policy) => Promise<Policy>} */
const readPolicy = shownPolicy => api("GET", at("policies", shownPolicy.name))

/**
 * Returns what a new binding can choose from.
 * @param {Policy} shownPolicy
 * @param {string} sha256
 */
async function readChoices(shownPolicy, sha256) {
  const [policy, templates, semaphores] =
    await Promise.all([readPolicy(shownPolicy), readTemplates(), api("GET", `semaphores?count=${listedMax}`)])
  const targets = [...templates.map(targetOf), ...semaphores.items.map(semaphoreTarget)]
  const active = policy.versions[0].sha256
  const pin = sha256 === active ? "" : sha256
  return {policy, targets, hasMore: Boolean(semaphores.next), pin, pins: [sha256 || active]}
}

/** @type {(form: Form) => import("./dialog.js").Asked} */
function dialogOf(form) {
  if (form.targets.length === 0) return offerFirstSemaphore(form)
  return {
    title: form.heading,
    verb: form.verb,
    body: (/** @type {object} */ props) => html`<${Body} form=${form} ...${props} />`,
    run: (/** @type {Record<string, string>} */ fields) => saveBinding(form, fields),
  }
}

/** @param {Form} form which is shown once the semaphore exists */
const offerFirstSemaphore = form => ({
  title: form.heading,
  body: html`<p>There is no semaphore yet that could have a policy. Make one, and then continue here.</p>`,
  verb: "New semaphore…",
  run: () => createThen(made => {
    const chosen = semaphoreTarget(made)
    ask(dialogOf({...form, targets: [chosen], chosen}))
  }),
})

/** @type {(form: Form, fields: Record<string, string>) => Promise<any>} */
async function saveBinding({chosen, role, policy, editing}, fields) {
  const {version = "", config, on_fault, timeout, isolation, step} = fields
  const target = /** @type {Target} */ (chosen)
  const followsAlready = editing && !stepFor(target.definition[role], policy.name, editing.step)?.version
  if (!version && !followsAlready) await checkActiveVersion(policy)
  const binding = {name: policy.name, version, config, on_fault, timeout: timeout || null, isolation}
  if (role === "shadow") return save(target, "PATCH", {shadow: binding})
  return saveStep(target, step === undefined && editing || {}, {...binding, step})
}

/**
 * Fails if another version has become active, because a binding without a pin would run a version that nobody chose.
 * @param {Policy} shownPolicy
 */
async function checkActiveVersion(shownPolicy) {
  const present = await readPolicy(shownPolicy)
  if (present.versions[0].sha256 === shownPolicy.versions[0].sha256) return
  throw conflict(seenIn("policies", shownPolicy), seenIn("policies", present))
}

/**
 * Keeps what was typed while the chosen target changes, or a conflict brings its present settings.
 * @param {{form: Form}} props
 */
function Body({form}) {
  const [target, setTarget] = useState(form.chosen)
  const [typed, setTyped] = useState(/** @type {Binding} */ ({}))
  const choose = (/** @type {Target} */ chosen) => setTarget(form.chosen = chosen)
  return html`
    <p>${roles[form.role].effect}</p>
    <${Picker} form=${form} chosen=${target} onChoice=${choose} />
    ${target && html`<${Settings} key=${[title(target), policyNames(target.definition.policy)].join("\n")}
      form=${form} target=${target} typed=${typed}
      onType=${(/** @type {Binding} */ fields) => setTyped(before => ({...before, ...fields}))} />`}`
}

/**
 * Offers the targets. If one page does not have them all, it also lets the server search.
 * @param {{form: Form, chosen?: Target, onChoice: (target: Target | undefined) => void}} props
 */
function Picker({form, chosen, onChoice}) {
  const firstPage = {targets: form.targets, note: "There are too many semaphores to list them all."}
  const [wanted, setWanted] = useState("")
  const [found, setFound] = useState(firstPage)
  useEffect(() => {
    if (!wanted) return setFound(firstPage)
    let isLatest = true
    search(form, wanted).then(result => isLatest && setFound(result))
    return () => isLatest = false
  }, [wanted])
  const byTitle = new Map([...found.targets, ...chosen ? [chosen] : []].map(target => [title(target), target]))
  return html`
    ${form.hasMore && html`<${Field} type="search" label="Find a semaphore" hint=${found.note}
      onInput=${(/** @type {any} */ event) => setWanted(event.target.value)}
      onKeyDown=${(/** @type {KeyboardEvent} */ event) => event.key === "Enter" && event.preventDefault()} />`}
    <label class="field"><span>Semaphore</span>
      <select name="target" required value=${chosen ? title(chosen) : ""}
        onChange=${(/** @type {any} */ event) => onChoice(byTitle.get(event.target.value))}>
        ${!form.editing && html`<option value="" disabled>Choose a semaphore or a template</option>`}
        ${[...byTitle.keys()].map(text => html`<option key=${text} value=${text}>${text}</option>`)}</select></label>`
}

/** @type {(form: Form, text: string) => Promise<{targets: Target[], note: string}>} */
async function search(form, text) {
  const templates = form.targets.filter(t => t.template && t.name.toLowerCase().includes(text.toLowerCase()))
  try {
    const {items, found} = await api("GET", `overview?count=${listedMax}&search=${encodeURIComponent(text)}`)
    const rest = found > items.length ? `, but only ${count(items.length)} are listed. Type more of the name` : ""
    return {targets: [...templates, ...items.map(semaphoreTarget)], note: `${count(found)} found${rest}.`}
  } catch (error) {
    return {targets: templates, note: /** @type {Error} */ (error).message}
  }
}

/**
 * typed has the fields that the person has changed, and as typedOver the stored configuration that they saw then.
 * It has the place only if that removes nothing, since it carries over to another target and past a conflict.
 * @param {{form: Form, target: Target, typed: Binding, onType: (fields: Binding) => void}} props
 */
function Settings({form, target, typed, onType}) {
  const {policy, role, editing} = form
  const {definition} = target
  const [place, setPlace] = useState(typed.step)
  const choosePlace = (/** @type {string} */ step) => {
    setPlace(step)
    onType({step: step === "first" ? step : undefined})
  }

  // The configuration comes only from a binding of this policy. The other settings come from the replaced binding.
  const number = editing?.step ?? Number(place)
  const present = stepFor(definition[role], policy.name, number)
  const isEdit = editing && present?.name === policy.name
  const asksPlace = role === "policy" && !isEdit
  const replaced = asksPlace ? replacedAt(definition.policy, policy.name, place) : present
  const own = [present, ...stepsOf(definition.policy), definition.shadow].find(binding => binding?.name === policy.name)
  const config = (own ?? policy.builtin)?.config
  const {on_fault, timeout, isolation} = replaced ?? own ?? {}
  const pin = isEdit ? own.version ?? "" : form.pin

  const next = {version: pin, config, on_fault, timeout, isolation, ...typed}
  const deciding = role === "policy" ? replaced : stepFor(definition.policy, policy.name)
  const changesNothing = decidesAlike(policy, deciding, next)
  const hidesConfig = isEdit && own.config && ![typed.typedOver, next.config].includes(own.config)
  const pins = form.pins.map(version => pin && version.startsWith(pin) ? pin : version)
  const versions = Object.fromEntries(["", ...pins, pin].map(version => [version, versionText(version)]))
  const type = (/** @type {any} */ {target: {name, value}}) =>
    onType({[name]: value, ...name === "config" && !("config" in typed) && {typedOver: config}})
  return html`
    ${asksPlace && html`<${Place} name=${policy.name} bound=${definition.policy} value=${place} onChoice=${choosePlace} />`}
    <div onInput=${type}>
      <${Configuration} value=${next.config} />
      ${hidesConfig && html`<p>Your text replaces what ${title(target)} has now:</p>
        <p class="mono output">${own.config}</p>`}
      <div class="fields" key=${[pin, on_fault, timeout, isolation].join()}>
        ${!policy.builtin && html`<${Choice} name="version" label="Version" value=${next.version} options=${versions} />`}
        <${Choice} name="on_fault" label=${roles[role].faultLabel} value=${next.on_fault} options=${onFault} />
        <${Field} name="timeout" label="Timeout" placeholder="50ms" defaultValue=${next.timeout} />
        <${Choice} name="isolation" label="Isolation" value=${next.isolation} options=${isolations} />
      </div></div>
    ${editing && !isEdit && warning(`${policy.name} is no longer the ${role} of ${title(target)}. Saving binds it again.`)}
    ${!isEdit && html`<${Replaces} of=${replaced} owner=${target} role=${role} next=${next} />`}
    <div aria-live="polite">${changesNothing && html`<${NoChange}>
      The same version already decides on ${title(target)}, with the same settings.
      Choose another version, or change a setting.<//>`}</div>
    <${Declares} of=${target} />`
}
