// The named slots on the page of a semaphore.
import {save, seenIn} from "./conflicts.js"
import {ask} from "./dialog.js"
import {may, permitsOf} from "./live.js"
import {Declares} from "./settings.js"
import {Table} from "./table.js"
import {faint, html, Name, Tag} from "./ui.js"

/** @typedef {import("./limits.js").Semaphore} Semaphore */
/** @typedef {import("./limits.js").Column} Column */

/**
 * toggleSlot disables a named slot, or enables it again.
 * @param {any} semaphore
 * @param {string} slot
 */
function toggleSlot(semaphore, slot) {
  const seen = seenIn("semaphores", semaphore)
  const enables = seen.definition.disabled_slots?.includes(slot)
  const [verb, outcome] = enables ? ["Enable", "It can be granted again."]
    : ["Disable", "It is not granted again. A holder keeps it until the lease ends."]
  ask({
    title: `${verb} ${slot}?`, body: html`<p>${outcome}</p><${Declares} of=${seen} />`, verb: `${verb} the slot`,
    run: () => {
      const others = seen.definition.disabled_slots?.filter((/** @type {string} */ other) => other !== slot) ?? []
      return save(seen, "PATCH", {disabled_slots: enables ? others : [...others, slot]})
    },
  })
}

/** @type {Column[]} */
const slotColumns = [
  {title: "Slot", class: "name at-1", cell: s => html`<${Name} of=${s.name} />${s.disabled && html`<${Tag} icon="paused">disabled<//>`}`},
  {
    title: "Holder", class: "slot-holder at-2",
    cell: ({lease, taken, disabled}) => lease?.cooling ? "cooling" : lease ? html`<${Name} of=${lease.holder} />`
      : taken ? "taken" : disabled ? faint("–") : "free",
  },
  {
    title: "Enable or disable", unseen: true, class: "right at-5",
    cell: s => {
      const verb = s.disabled ? "Enable" : "Disable"
      return may("operate") && s.of.definition.slots.includes(s.name) && html`
        <button class="small quiet" aria-label="${verb} ${s.name}" onClick=${() => toggleSlot(s.of, s.name)}>${verb}…</button>`
    },
  },
]

/** @param {{of: Semaphore, leases: any[]}} props leases may be only the oldest */
export function NamedSlots({of, leases}) {
  const byName = new Map(leases.flatMap(lease => (permitsOf(lease, of.name).slot_names ?? []).map((/** @type {string} */ name) => [name, lease])))
  const slots = (of.status.slots ?? []).map((/** @type {{name: string}} */ slot) => ({...slot, of, lease: byName.get(slot.name)}))
  return html`<section class="compact"><${Table} label="Slots" items=${slots} columns=${slotColumns} head=${html`<h2>Slots</h2>`} /></section>`
}
