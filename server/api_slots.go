package server

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/params"
)

// This file handles the field disabled_slots of a definition, which takes single slots out of service. A PATCH can give
// the whole list, or changes to it such as +3 and -2.

// slotName is the name of a slot, or its number if slots have no names. In JSON it is a string or a number.
type slotName string

func (n *slotName) UnmarshalJSON(text []byte) error {
	if text[0] != '"' && (text[0] < '0' || text[0] > '9') {
		return params.ValueError(fmt.Sprintf("the name or the number of a slot, not %.64s", text))
	}
	*n = slotName(params.Unquote(text))
	return nil
}

// hasSign reports whether a name looks like a change. A space counts as +, since a form decodes + to a space.
func (n slotName) hasSign() bool { return len(n) > 1 && strings.Contains("+- ", string(n[0])) }

// changeDisabledSlots replaces the changes in d.DisabledSlots with the list that results from applying them to before:
// +3 disables slot 3 as well, and -2 enables slot 2. If a slot is really named "+3", that is its name and not a change.
// A list without changes stays as it is.
func (d *definition) changeDisabledSlots(before []string) error {
	isChange := func(name slotName) bool { return name.hasSign() && !slices.Contains(d.Slots, name) }
	if !slices.ContainsFunc(d.DisabledSlots, isChange) {
		return nil
	}
	disabled := convertNames[slotName](before)
	for _, change := range d.DisabledSlots {
		if !isChange(change) {
			return badRequest("disabled_slots",
				"disabled_slots must be either the whole list, or changes such as +3 and -2, but %.64q has no sign",
				change)
		}
		slot := change[1:]
		if !d.hasSlot(slot) && !slices.Contains(disabled, slot) {
			return badRequest("disabled_slots", "disabled_slots has %.64q, but there is no slot %.64q", change, slot)
		}
		if change[0] == '-' {
			disabled = slices.DeleteFunc(disabled, func(other slotName) bool { return other == slot })
		} else if !slices.Contains(disabled, slot) {
			disabled = append(disabled, slot)
		}
		// The engine will refuse this list even if later changes enable all slots of before, so the rest is not read.
		if len(disabled) > len(before)+rules.SlotNamesMax {
			break
		}
	}
	d.DisabledSlots = disabled
	d.slotsChanged = true
	return nil
}

// hasSlot reports whether name is one of the named slots, or, without named slots, a number below the limit.
func (d *definition) hasSlot(name slotName) bool {
	if len(d.Slots) > 0 {
		return slices.Contains(d.Slots, name)
	}
	n, _ := strconv.Atoi(string(name))
	return strconv.Itoa(n) == string(name) && n >= 0 && n < int(d.Limit)
}

// reenabledSlotWarnings returns a warning for each slot that a new list puts back into service.
func reenabledSlotWarnings(old, next *definition) (warnings []string) {
	for _, slot := range old.DisabledSlots {
		if next.hasSlot(slot) && !slices.Contains(next.DisabledSlots, slot) {
			warnings = append(warnings, fmt.Sprintf(
				"the slot %s is enabled again, since the new list of disabled slots lacks it; "+
					"+%[1]s adds it to the list",
				slot))
		}
	}
	return warnings
}

// NamedPause reports whether d comes from a PATCH that has the field "paused", even with an unchanged value.
func (d *definition) NamedPause() bool { return d.pausedGiven }

// HadSlotChanges reports whether d comes from a PATCH that gave disabled_slots as changes, such as "+3".
func (d *definition) HadSlotChanges() bool { return d.slotsChanged }

// HadRelativeAmount reports whether d comes from a PATCH that gave an amount as a change, such as "+5".
func (d *definition) HadRelativeAmount() bool { return d.relative }
