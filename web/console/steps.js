// A semaphore can ask a list of policies, which are its steps. The server answers such a list as one binding,
// builtin:chain, whose configuration has the steps in JSON.

/** @typedef {Record<string, any>} Binding as a definition has it */

/** @type {(binding?: Binding) => Binding[]} the bindings that a definition's policy or shadow runs, in order */
export function stepsOf(binding) {
  if (!binding) return []
  return binding.name === "builtin:chain" && binding.config?.startsWith("[") ? JSON.parse(binding.config) : [binding]
}

/** @type {(binding?: Binding) => boolean} */
export const isList = binding => stepsOf(binding).length > 1

/** @type {(binding?: Binding) => string} such as "builtin:hours, gold" */
export const policyNames = binding => stepsOf(binding).map(step => step.name).join(", ")

/** @type {(binding: Binding | undefined, name: string) => boolean} whether a list has a policy more than once */
export const isRepeated = (binding, name) => stepsOf(binding).filter(step => step.name === name).length > 1

/**
 * Returns the step of a list that has a policy, or the single binding that the policy would replace. If the list repeats
 * the policy, number tells its steps apart, as in used_by. Without a number, the first of them is meant.
 * @type {(binding: Binding | undefined, name: string, number?: number) => Binding | undefined}
 */
export function stepFor(binding, name, number) {
  if (!isList(binding)) return binding
  const isMeant = (/** @type {number} */ i) => !number || !isRepeated(binding, name) || i + 1 === number
  return stepsOf(binding).find((step, i) => step.name === name && isMeant(i))
}

/**
 * Returns the binding that a new binding of the policy name replaces, if any. place is what a person has chosen:
 * "first", "last", "replace" for a single other policy, or the number of a step that has the same policy.
 * @type {(binding: Binding | undefined, name: string, place?: string) => Binding | undefined}
 */
export function replacedAt(binding, name, place) {
  if (isRepeated(binding, name)) return stepsOf(binding)[Number(place) - 1]
  const present = stepFor(binding, name)
  return present?.name === name || place === "replace" ? present : undefined
}

/**
 * Returns the place, as for replacedAt, at which the server compares a shadow of the policy name. The shadow stands in
 * for the first step of its name, or else for a single policy, or else for a further step at the end of a list.
 * @type {(binding: Binding | undefined, name: string) => string}
 */
export function comparedPlace(binding, name) {
  const number = stepsOf(binding).findIndex(step => step.name === name) + 1
  return number ? String(number) : isList(binding) ? "last" : "replace"
}

/**
 * Returns the field policy of a PATCH that changes the step which stepFor finds. The change may have the field step,
 * which is "remove", or a place as for replacedAt.
 * The server finds a step only by its name, so a list that repeats the name is sent whole.
 * @type {(binding: Binding | undefined, change: Binding, number?: number) => Binding | null}
 */
export function patchOfStep(binding, {step: action, ...change}, number = Number(action)) {
  if (action === "first" || action === "last") return {...change, step: action}
  if (!isList(binding)) return action === "remove" ? null : change
  if (!isRepeated(binding, change.name)) return {...change, step: action || "same"}
  const steps = stepsOf(binding)
  const at = number - 1
  if (steps[at]?.name !== change.name) throw new Error(`The steps of ${change.name} have moved. Nothing was changed.`)
  return action === "remove" ? steps.toSpliced(at, 1) : steps.with(at, {...steps[at], ...change})
}

/** @type {(user: {semaphore: string, template?: boolean, shadow?: boolean, step?: number}) => string} tells the items of used_by apart */
export const idOf = ({semaphore, template, shadow, step}) => JSON.stringify([semaphore, template, shadow, step])

/**
 * Returns the binding that an item of a policy's used_by stands for.
 * @type {(definition: any, user: {shadow?: boolean, step?: number}) => Binding | undefined}
 */
export const bindingOf = (definition, {shadow, step = 1}) => stepsOf(definition?.[shadow ? "shadow" : "policy"])[step - 1]
