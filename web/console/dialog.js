// The dialogs in which operators change things. Every dialog follows these rules, so no caller has to:
//
// - The person learns what became of a change, with all warnings of the server, even after closing its dialog.
// - The page shows a change immediately, even where it only polls.
// - Only the button Cancel discards what was typed. Esc and the browser's Back leave such a dialog open. Esc asks no question,
//   because a browser closes all dialogs together that were opened without a click, so a second Esc would close the form too.
// - A dialog opens above the others. Cancel returns to the one below, and a successful change closes those too.
import {signal} from "@preact/signals"
import {useEffect, useId, useLayoutEffect, useRef, useState} from "preact/hooks"
import {changeCount, unshownWarnings} from "./live.js"
import {capitalized, Field, html, Icon, warning, withCode} from "./ui.js"

/** @typedef {Record<string, string>} Fields the texts of a form, by name */
/** @typedef {Error & {may_be_applied?: boolean, changes?: string[], mayContinue?: boolean}} Failure */
/**
 * @typedef {object} Asked
 * @property {string} title
 * @property {unknown} body A function gets the latest error as a property, so it is drawn again after a conflict.
 * @property {string} [verb] the text of the button that calls run
 * @property {(fields: Fields) => any} [run] makes the change. It may return {report: {title, body}} to say more.
 * @property {boolean} [danger]
 * @property {string} [titleIfWarned] heads the server's warnings. Default: "Saved, with warnings".
 */
/** @typedef {Asked & {isTyped?: boolean, stay?: () => void}} Open stay says why the dialog has not closed */

/** dialogs has the open dialogs, the topmost first. Updates of the page below do not touch them. */
export const dialogs = signal(/** @type {Open[]} */ ([]))

/** @param {Asked} asked */
export function ask(asked) {
  dialogs.value = [{...asked}, ...dialogs.peek()]
}

/**
 * askAfter makes a function that opens the dialog which prepare returns, or says why prepare has failed.
 * It opens nothing if the person has meanwhile opened or closed a dialog, or left the page.
 * @template {unknown[]} A
 * @param {(...args: A) => Promise<Asked>} prepare
 * @returns {(...args: A) => Promise<void>}
 */
export const askAfter = prepare => async (...args) => {
  const before = dialogs.peek()
  const asked = await prepare(...args)
    .catch(error => ({title: "The dialog cannot be opened", body: html`<${Refusal} error=${error} />`}))
  if (dialogs.peek() === before) ask(asked)
}

/** @type {(text: unknown) => object} is what run returns for a change that did nothing. text says why. */
export const unchanged = text => ({report: {title: "Nothing was changed", body: html`<p>${text}</p>`}})

const hasTypedText = () => dialogs.peek().some(open => open.isTyped)

addEventListener("beforeunload", event => hasTypedText() && event.preventDefault())

/** leaveDialogs closes all dialogs and returns true, unless that would lose a typed text. */
export function leaveDialogs() {
  const mayLeave = !hasTypedText()
  if (mayLeave) dialogs.value = []
  else dialogs.peek()[0].stay?.()
  return mayLeave
}

/** @param {Open[]} closed */
function close(...closed) {
  if (closed.length) dialogs.value = dialogs.peek().filter(open => !closed.includes(open))
}

/**
 * fieldsOf reads a form. A text that was not edited keeps its line breaks, which a browser would rewrite.
 * @param {HTMLFormElement} form
 */
export function fieldsOf(form) {
  const fields = /** @type {Fields} */ (Object.fromEntries(new FormData(form)))
  for (const {name, value, defaultValue} of form.querySelectorAll("textarea")) {
    if (value === defaultValue.replace(/\r\n?/g, "\n")) fields[name] = defaultValue
  }
  return fields
}

/**
 * Refusal shows an error. A conflict also lists what has changed, and its checkbox keeps a double click from confirming
 * that unread. isInDoubt says that this attempt or an earlier one has an unknown result.
 * @param {{error: Failure, isInDoubt?: boolean}} props
 */
function Refusal({error: {message, changes, mayContinue, may_be_applied: isUnknown}, isInDoubt}) {
  const unsaved = isInDoubt ? "This attempt has saved nothing" : "Nothing was saved"
  return html`<div class="refusal" role="alert">
    <p class="refused"><${Icon} of="bad" /><span>${isUnknown && html`<b>The result is unknown.</b> `}${
      withCode(isUnknown ? capitalized(message) : message)}</span></p>
    ${isInDoubt && !isUnknown && warning("Your earlier attempt may have been applied, and may be the cause of this.")}
    ${changes && html`<ul>${changes.map(change => html`<li>${change}</li>`)}</ul>
      ${mayContinue ? html`<${Field} type="checkbox" required label="Apply my change on top of this"
        hint="${unsaved} yet. Where you both changed the same setting, yours wins." />`
        : html`<p>${unsaved}. Close this dialog, and start again.</p>`}`}</div>`
}

/**
 * attempt makes a dialog's change, and reports its result. It returns the error if the dialog is still there to show it.
 * @param {Open} open
 * @param {Fields} fields
 * @returns {Promise<Failure | undefined>}
 */
async function attempt(open, fields) {
  const {report, error} = await Promise.try(() => open.run?.(fields))
    .then(answer => ({report: answer?.report, error: undefined}), error => ({report: undefined, error}))
  changeCount.value++ // A change that has failed may have been applied too.
  const position = dialogs.peek().indexOf(open)
  const wasClosed = position < 0
  if (!wasClosed && !error) close(...dialogs.peek().slice(position))

  const warnings = [...unshownWarnings].map(warning)
  unshownWarnings.clear()
  const outcome = report?.title ?? (warnings.length ? open.titleIfWarned ?? "Saved, with warnings" : undefined)
  if (wasClosed) {
    const result = error ? html`<${Refusal} error=${Object.assign(error, {mayContinue: false})} />`
      : html`<p><b>${outcome ?? "It has succeeded"}.</b></p>`
    const title = !error ? "Your change was already sent" : error.may_be_applied ? "Check your change" : "Your change has failed"
    ask({title, body: [html`<p>You closed “${open.title}” before the server had answered.</p>`, result, warnings, report?.body]})
  } else if (outcome) {
    ask({title: outcome, body: [warnings, report?.body]})
  }
  return error
}

export const Dialogs = () => dialogs.value.map(open => html`<${Dialog} key=${open} open=${open} />`)

/** @param {{open: Open}} props */
function Dialog({open}) {
  const ref = useRef(/** @type {any} */ (null))
  const titleId = useId()
  const [error, setError] = useState(/** @type {Failure | undefined} */ (undefined))
  const [isInDoubt, setInDoubt] = useState(false)
  const [busy, setBusy] = useState(false)
  const [hasStayed, setStayed] = useState(false)
  open.stay = () => setStayed(true)
  useLayoutEffect(() => {
    const element = ref.current
    element.showModal()
    // Typing goes to the first field. If there is none, or the act is dangerous, Enter cancels.
    const field = open.danger ? null : element.querySelector("input, .fields textarea, select:invalid")
    const first = element.querySelector("[type=radio]:checked") ?? field ?? element.querySelector("footer button")
    first.focus()
    field?.select?.()
    return () => element.close() // This gives the focus back.
  }, [])
  useEffect(() => { // In a long form, the error would be out of sight.
    if (error) ref.current?.querySelector("form > .refusal").scrollIntoView({block: "nearest"})
  }, [error])

  const submit = async (/** @type {any} */ event) => {
    event.preventDefault()
    setBusy(true)
    const failure = await attempt(open, fieldsOf(event.target))
    setError(failure)
    if (failure?.may_be_applied) setInDoubt(true)
    setBusy(false)
  }
  const escape = (/** @type {Event} */ event) => {
    event.preventDefault()
    if (open.isTyped) setStayed(true)
    else close(open)
  }
  // A browser lets a page refuse Esc only once in a row, and then closes the element itself.
  const reopen = () => dialogs.peek().includes(open) && ref.current.showModal()
  return html`<dialog ref=${ref} aria-labelledby=${titleId} onCancel=${escape} onClose=${reopen}>
    <form onSubmit=${submit} onInput=${() => open.isTyped = true}>
      <h2 id=${titleId}>${open.title}</h2>
      ${typeof open.body === "function" ? html`<${open.body} error=${error} />` : open.body}
      ${error && html`<${Refusal} key=${error} error=${error} isInDoubt=${isInDoubt} />`}
      <footer>
        ${hasStayed && html`<p role="alert">To discard what you have entered, press Cancel.</p>`}
        <button type="button" onClick=${() => close(open)}>${open.verb ? "Cancel" : "Close"}</button>
        ${open.verb && html`<button class=${open.danger ? "danger" : "main"} disabled=${busy}>${open.verb}</button>`}
      </footer>
    </form>
  </dialog>`
}
