// The clipboard of the console and of the manual.

/**
 * copy puts a text on the clipboard. Call it from the handler of a click, because browsers refuse at other times.
 * @param {string} text
 * @returns {Promise<boolean>} whether the text was copied; it never rejects
 */
export async function copy(text) {
  // Browsers offer navigator.clipboard only to pages that come over HTTPS or from this machine.
  if (!navigator.clipboard) return copyBySelection(text)
  return navigator.clipboard.writeText(text).then(() => true, () => copyBySelection(text))
}

/**
 * copyBySelection uses execCommand, which is deprecated, but has no successor on plain HTTP.
 * @param {string} text
 */
function copyBySelection(text) {
  const focused = document.activeElement
  const field = Object.assign(document.createElement("textarea"), {value: text, readOnly: true})
  Object.assign(field.style, {position: "fixed", top: "0", opacity: "0"})
  document.body.append(field)
  field.select()
  const copied = document.execCommand("copy")
  field.remove()
  if (focused instanceof HTMLElement) focused.focus({preventScroll: true})
  return copied
}
