// Keeps the texts of callers from rearranging the page. Any name, attribute or reason may come from a caller.
//
// A direction control reverses what follows it: the tenant a, U+202E, emc would be drawn as "acme". So it is shown as
// an escape, as on the command line. Hebrew and Arabic letters need no control to move the numbers and the punctuation
// beside them, so each phrase in those scripts is isolated.
import {h} from "preact"

/** controls matches the direction controls, and the separators that would end an isolation. */
const controls = /[\p{Bidi_Control}\p{Zl}\p{Zp}\u0085]/gu

/** rightToLeft has the blocks of Unicode for the scripts that are written from right to left. */
const rightToLeft = "\\u0590-\\u08ff\\ufb1d-\\ufdff\\ufe70-\\ufefc\\u{10800}-\\u{10fff}\\u{1e800}-\\u{1efff}"

/** phrase matches words in those scripts, with the spaces, digits, hyphens and joiners between them. */
const phrase = new RegExp(`([${rightToLeft}](?:[ \\d\\-_.'\\p{M}\\p{Join_Control}]*[${rightToLeft}])*)`, "gu")
const beginsRightToLeft = new RegExp(`^\\P{L}*[${rightToLeft}]`, "u")
const allRightToLeft = new RegExp(`^[${rightToLeft}][${rightToLeft}\\P{L}]*$`, "u")

/** @type {(text: string) => string} */
export const escapeControls = text =>
  text.replace(controls, control => "\\u" + control.charCodeAt(0).toString(16).padStart(4, "0"))

/** @type {(text: string) => string} isolates with invisible characters, for titles and canvases, which have no elements */
export const plainText = text => escapeControls(text).replace(phrase, "\u2068$1\u2069")

/**
 * isolate isolates with elements, so that a copied name has no invisible characters.
 * @param {string} text
 * @param {string} tag of the element that contains the text
 */
function isolate(text, tag) {
  if (tag === "option") return plainText(text)
  const escaped = escapeControls(text)
  // A bdi is isolated already, and takes its direction from its first letter.
  if (tag === "bdi" && beginsRightToLeft.test(text)) return escaped
  if (allRightToLeft.test(text)) return h("bidi-text", {dir: "rtl"}, escaped)
  const parts = escaped.split(phrase)
  if (parts.length === 1) return escaped
  return h("bidi-text", null, parts.map((part, i) => i % 2 ? h("bidi-text", {dir: "rtl"}, part) : part))
}

/**
 * createElement is Preact's, but makes the texts and the title of an HTML element safe. The values of fields stay as
 * they are, because they are sent back to the server.
 * @param {any} type
 * @param {any} props
 * @param {...any} children
 */
export function createElement(type, props, ...children) {
  if (typeof type !== "string") return h(type, props, ...children)
  /** @type {(child: any) => any} */
  const safe = child => typeof child === "string" ? isolate(child, type) : Array.isArray(child) ? child.map(safe) : child
  const safeProps = typeof props?.title === "string" ? {...props, title: plainText(props.title)} : props
  return h(type, safeProps, ...children.map(safe))
}
