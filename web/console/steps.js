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

/** @type {(binding: Binding | undefined, name: string) => Binding | undefined} what binding that policy replaces */
export const stepFor = (binding, name) =>
  isList(binding) ? stepsOf(binding).find(step => step.name === name) : binding

/**
 * Returns the binding that an item of a policy's used_by stands for.
 * @type {(definition: any, user: {shadow?: boolean, step?: number}) => Binding | undefined}
 */
export const bindingOf = (definition, {shadow, step = 1}) => stepsOf(definition?.[shadow ? "shadow" : "policy"])[step - 1]
