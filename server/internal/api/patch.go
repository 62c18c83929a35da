package api

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/params"
)

// This file applies a PATCH to a definition. The field disabled_slots, which takes single slots out of service, can be
// given as the whole list, or as changes to it such as +3 and -2.

// ApplyPatch applies the body of a PATCH to a copy of a definition.
func ApplyPatch(before *engine.Definition, patch []byte) (Definition, error) {
	d := DefinitionOf(before)
	err := d.unmarshalPatch(patch)
	d.pausedGiven = params.Names(patch, "paused")
	d.relative = err == nil && hasRelativeAmount(patch)
	// With named slots, the limit follows their number, unless the patch changes the limit itself.
	if slots := len(convertNames[string](d.Slots)); slots > 0 && int(d.Limit) == before.Limit {
		d.Limit = Amount(slots)
	}
	if err == nil && params.Names(patch, "disabled_slots") {
		err = d.changeDisabledSlots(before.LimitsOrNone().DisabledSlots)
	}
	return d, err
}

// NamedPause reports whether d comes from a PATCH that has the field "paused", even with an unchanged value.
func (d *Definition) NamedPause() bool { return d.pausedGiven }

// HadSlotChanges reports whether d comes from a PATCH that gave disabled_slots as changes, such as "+3".
func (d *Definition) HadSlotChanges() bool { return d.slotsChanged }

// HadRelativeAmount reports whether d comes from a PATCH that gave an amount as a change, such as "+5".
func (d *Definition) HadRelativeAmount() bool { return d.relative }

// hasRelativeAmount reports whether the body of a valid PATCH changes an amount by a difference, such as "+5".
func hasRelativeAmount(patch []byte) bool {
	var amounts struct {
		Limit      jsontext.Value `json:"limit"`
		MaxWaiters jsontext.Value `json:"max_waiters"`
	}
	// The body was checked already, so the decoder need not remember each name to find duplicates.
	_ = json.Unmarshal(patch, &amounts, jsontext.AllowDuplicateNames(true))
	return amounts.Limit.Kind() == '"' || amounts.MaxWaiters.Kind() == '"'
}

// SlotName is the name of a slot, or its number if slots have no names. In JSON it is a string or a number.
type SlotName string

func (n *SlotName) UnmarshalJSON(text []byte) error {
	if text[0] != '"' && (text[0] < '0' || text[0] > '9') {
		return params.ValueError(fmt.Sprintf("the name or the number of a slot, not %.64s", text))
	}
	*n = SlotName(params.Unquote(text))
	return nil
}

// hasSign reports whether a name looks like a change. A space counts as +, since a form decodes + to a space.
func (n SlotName) hasSign() bool { return len(n) > 1 && strings.Contains("+- ", string(n[0])) }

// changeDisabledSlots replaces the changes in d.DisabledSlots with the list that results from applying them to before:
// +3 disables slot 3 as well, and -2 enables slot 2. If a slot is really named "+3", that is its name and not a change.
// A list without changes stays as it is.
func (d *Definition) changeDisabledSlots(before []string) error {
	isChange := func(name SlotName) bool { return name.hasSign() && !slices.Contains(d.Slots, name) }
	if !slices.ContainsFunc(d.DisabledSlots, isChange) {
		return nil
	}
	disabled := convertNames[SlotName](before)
	for _, change := range d.DisabledSlots {
		if !isChange(change) {
			return BadRequest("disabled_slots",
				"disabled_slots must be either the whole list, or changes such as +3 and -2, but %.64q has no sign",
				change)
		}
		slot := change[1:]
		if !d.hasSlot(slot) && !slices.Contains(disabled, slot) {
			return BadRequest("disabled_slots", "disabled_slots has %.64q, but there is no slot %.64q", change, slot)
		}
		if change[0] == '-' {
			disabled = slices.DeleteFunc(disabled, func(other SlotName) bool { return other == slot })
		} else if !slices.Contains(disabled, slot) {
			disabled = append(disabled, slot)
		}
		// The engine will refuse this list even if later changes enable all slots of before, so the rest is not read.
		if len(disabled) > len(before)+semaphore.SlotNamesMax {
			break
		}
	}
	d.DisabledSlots = disabled
	d.slotsChanged = true
	return nil
}

// hasSlot reports whether name is one of the named slots, or, without named slots, a number below the limit.
func (d *Definition) hasSlot(name SlotName) bool {
	if len(d.Slots) > 0 {
		return slices.Contains(d.Slots, name)
	}
	n, _ := strconv.Atoi(string(name))
	return strconv.Itoa(n) == string(name) && n >= 0 && n < int(d.Limit)
}

// ReenabledSlotWarnings returns a warning for each slot that a new list puts back into service.
func ReenabledSlotWarnings(old, next *Definition) (warnings []string) {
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
