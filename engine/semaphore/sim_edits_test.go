package semaphore

import (
	"maps"

	"github.com/permitd/permitd/engine/internal/definition"
)

// The generator (sim_test.go) draws whole definitions, which differ in many fields. If the state forgot to wake
// waiters when the limit grows, a changed budget could wake them and hide that. But users change one field at a time,
// so the operation in this file does that too. A book is the model's copy of a semaphore.

// edits are functions that copy one field of from into d. resize is repeated so that it is drawn more often.
var edits = []func(d, from *Definition){
	resize, resize, resize, resize,
	func(d, from *Definition) { d.Paused = from.Paused },
	func(d, from *Definition) { d.MaxWaiters = from.MaxWaiters },
	func(d, from *Definition) { d.MinHold = from.MinHold },
	func(d, from *Definition) { d.HoldMax = from.HoldMax },
	func(d, from *Definition) { d.ObserveOnly = from.ObserveOnly },
	func(d, from *Definition) { d.ShareBy = from.ShareBy },
	func(d, from *Definition) { d.TenantMax = from.TenantMax },
	func(d, from *Definition) { d.Limits.TenantOverrides = from.Limits.TenantOverrides },
	func(d, from *Definition) { d.Limits.DisabledSlots = from.Limits.DisabledSlots },
	func(d, from *Definition) { d.Limit, d.Limits.Slots = from.Limit, from.Limits.Slots },
	func(d, from *Definition) { copyEntry(&d.Limits.Budgets, from.Limits.Budgets, "tokens") },
	func(d, from *Definition) { copyEntry(&d.Limits.Budgets, from.Limits.Budgets, "second") },
	func(d, from *Definition) { copyEntry(&d.Limits.TenantBudgets, from.Limits.TenantBudgets, "*") },
	func(d, from *Definition) { copyEntry(&d.Limits.TenantBudgets, from.Limits.TenantBudgets, "1") },
}

func resize(d, from *Definition) { d.Limit = from.Limit }

// copyEntry replaces *to by a copy in which key has the same value as in from, or is missing as in from.
func copyEntry[V any](to *map[string]V, from map[string]V, key string) {
	edited := map[string]V{}
	maps.Copy(edited, *to)
	delete(edited, key)
	if value, found := from[key]; found {
		edited[key] = value
	}
	*to = edited
}

// edit changes one field of a semaphore or of its template. Editing one name of a template declares that name.
func (g *generator) edit() {
	b := g.drawBook()
	pattern := g.templateOf(b.name)
	switch {
	case b.declared:
		g.put(b.name, g.drawEdit(b.name, b.Definition))
	case pattern == "":
	case g.drawFeature("declared names of templates", 6):
		inherited := b.Definition
		inherited.ExpiresIn = 0 // The books do not know when a declared semaphore expires.
		g.put(b.name, g.drawEdit(b.name, inherited))
	default:
		g.setTemplate(pattern, g.drawEdit(pattern, g.templates[pattern]))
	}
}

// drawEdit returns a valid definition that differs from d in one field, or d itself if ten draws find none.
func (g *generator) drawEdit(name string, d Definition) Definition {
	for range 10 {
		edited, from := d, g.drawDefinition(name, false /* quick */)
		edited.Limits = new(*d.Limits)
		pick(g.random, edits...)(&edited, &from)
		if edited.Validate() == nil && !definition.Equal(edited.WithDefaults(), new(d.WithDefaults())) {
			return edited
		}
	}
	return d
}
