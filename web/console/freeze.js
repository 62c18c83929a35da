// A freeze pauses all names of a template's pattern, as `permitd pause --all` does. A thaw resumes them.
import {save, seenIn} from "./conflicts.js"
import {ask, unchanged} from "./dialog.js"
import {api, at} from "./live.js"
import {Field, html, Name} from "./ui.js"

/** @typedef {{by?: string, reason?: string}} Pause */
/** @typedef {{pattern: string, rev: number, pause?: Pause}} Template */
/** @typedef {{template?: string, semaphore?: string, ended?: Pause}} Change */

/** @type {(failure: {detail: string}) => Error} The dialog shows this error, and stays open for another try. */
const stoppedHalfway = ({detail}) => new Error(`The server stopped halfway: ${detail}. It is safe to try again.`)

/** @param {Template} template */
export const freeze = ({pattern, pause, rev: shownRev}) => ask({
  title: `Freeze ${pattern}?`,
  body: html`<p>This pauses the template, the templates within it, and every matching semaphore, even a declared one.
    ${" "}Holders keep their permits, and waiters keep their places.</p>
    <${Field} name="reason" label="Reason" hint="Shown to whoever asks why a request waits." maxlength="200"
      defaultValue=${pause?.reason} />`,
  verb: "Pause all names",
  titleIfWarned: "Not all names are paused",
  run: async ({reason}) => {
    const {rev, changed, complete, failure} = await api("POST", at("templates", pattern, "/pause-all"), {reason})
    if (failure) throw stoppedHalfway(failure)
    const didNothing = complete && rev === shownRev && changed.length === 0
    return didNothing && unchanged(html`All names of <b><${Name} of=${pattern} /></b> were paused already.`)
  },
})

/** @type {(changes: Change[]) => unknown} */
const listEndedPauses = changes => changes.length > 0 && html`<p>These other pauses have ended too:</p>
  <ul>${changes.map(({template, semaphore, ended = {}}) => html`<li><b><${Name} of=${template ?? semaphore} /></b>
    ${ended.by && `, paused by ${ended.by}`}${ended.reason && `: ${ended.reason}`}</li>`)}</ul>`

/** @param {Template} template */
export function thaw(template) {
  const {pattern} = template
  const seen = seenIn("templates", template)
  /** @type {Change[]} Each answer lists only its own changes, so this collects those of all tries. */
  const changes = []
  ask({
    title: `Thaw ${pattern}?`,
    body: html`<p>This resumes the template, the templates within it, and every matching semaphore.
      ${" "}It also ends the pauses that your colleagues have set there.</p>`,
    verb: "Resume all names",
    run: async () => {
      const {rev, changed, failure, warnings} = await save(seen, "POST", undefined, {below: "/resume-all"})
      seen.rev = rev // Another try must not conflict with this one.
      changes.push(...changed)
      if (failure) throw stoppedHalfway(failure)
      const {pause} = seen // After a conflict, this is the colleague's pause, which the dialog has shown.
      const others = changes.filter(({ended}) => ended?.by !== pause?.by || ended?.reason !== pause?.reason)
      const title = warnings ? "Not all names are resumed" : changes.length ? `Thawed ${pattern}` : "Nothing was paused any more"
      return (warnings || others.length || !changes.length) && {report: {title, body: listEndedPauses(others)}}
    },
  })
}
