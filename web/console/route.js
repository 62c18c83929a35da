// Where one is: #/semaphores/db?sort=… The pages are found by the first part, filters stand behind the question mark.
import {signal} from "@preact/signals"
import {leaveDialogs} from "./dialog.js"

/** @param {string} text a name in an address, which somebody may have typed without escapes, as in #/semaphores/100% */
function decode(text) {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}

const read = () => {
  const [path, query] = location.hash.slice(1).split("?")
  const [page = "", ...name] = path.split("/").slice(1)
  return {page, name: decode(name.join("/")) || undefined, query: Object.fromEntries(new URLSearchParams(query))}
}

export const route = signal(read())

function follow() {
  const {page, name} = read()
  if (page !== route.value.page || name !== route.value.name) scrollTo(0, 0)
  route.value = read()
}

// A person who leaves a page leaves its dialogs too. The browser has changed the address already, so staying means going there again.
addEventListener("hashchange", ({oldURL}) => leaveDialogs() ? follow() : history.pushState(null, "", oldURL))

/** @param {string} address of the page to which a change leads. The dialog that reports on the change stays open. */
export function go(address) {
  history.pushState(null, "", address)
  follow()
}

// link makes the address of a page. Names may have any characters.
export function link(page, name, query) {
  const search = new URLSearchParams(Object.entries(query ?? {}).filter(([, value]) => value)).toString()
  return `#/${page}${name === undefined ? "" : "/" + encodeURIComponent(name)}${search && "?" + search}`
}

export const toSemaphore = name => link("semaphores", name)

// setQuery changes filters. They do not fill up the browser's history.
export function setQuery(change) {
  const {page, name, query} = route.value
  history.replaceState(null, "", link(page, name, {...query, ...change}))
  route.value = read()
}
