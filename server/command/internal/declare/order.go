package declare

import (
	"iter"
	"slices"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/lint"
)

// The server takes one change at a time, and grants in between. Say deploy/* has the limit 1, and a file has 5 for
// deploy/* and 1 for deploy/prod/*. If deploy/* were written first, deploy/prod/shop could get five holders.
//
// Invariant: after each write, each name has the definition that it had before the import, or the one that a complete
// import gives it. The pins of replace.go are exempt.
//
// Of all definitions on the server and in the file that match a name, one overrides the others. It hides their changes
// for as long as the server has it. So the name changes only once if that definition is written before the others, and
// removed after them. Three rules ensure that:
//
//  1. A definition is written before the templates that it overrides (inWriteOrder, independentBatches).
//  2. If a write fails, the templates that could reach its names are not written (checkOverridesStored).
//  3. Removals follow all writes, and a definition is removed after the templates that it overrides (inRemovalOrder).

// overrides reports whether a semaphore or a template takes precedence over the template pattern for some name.
func overrides(section, name, pattern string) bool {
	if section == sectionTemplates {
		return lint.TakesNames(name, pattern)
	}
	return semaphore.Matches(pattern, name)
}

// inWriteOrder applies rule 1 to the result of File.entries, which has the semaphores first.
func inWriteOrder(entries []*definitionEntry) []*definitionEntry {
	first := slices.IndexFunc(entries, func(e *definitionEntry) bool { return e.section == sectionTemplates })
	if first < 0 {
		return entries
	}
	semaphores, templates := entries[:first], entries[first:]
	precedes := func(template, e *definitionEntry) bool { return lint.TakesNames(template.name, e.name) }
	return slices.Concat(semaphores, sortTopologically(templates, templates, precedes))
}

// batchMax is the most entries of a batch. A batch is reported when all of it is written.
const batchMax = 128

// independentBatches divides the result of inWriteOrder or inRemovalOrder into batches whose items may be handled in
// any order.
func independentBatches[T any](items []*T, mustPrecede func(earlier, later *T) bool) iter.Seq[[]*T] {
	return func(yield func([]*T) bool) {
		start := 0
		for i, item := range items {
			precedesItem := func(earlier *T) bool { return mustPrecede(earlier, item) }
			if i-start == batchMax || slices.ContainsFunc(items[start:i], precedesItem) {
				if !yield(items[start:i]) {
					return
				}
				start = i
			}
		}
		yield(items[start:])
	}
}

// isWrittenBefore is rule 1.
func isWrittenBefore(a, b *definitionEntry) bool {
	return b.section == sectionTemplates && overrides(a.section, a.name, b.name)
}

// isRemovedBefore is rule 3.
func isRemovedBefore(a, b *removal) bool {
	bothAreRemoved := a.skipReason == "" && b.skipReason == ""
	return a.section == sectionTemplates && bothAreRemoved && overrides(b.section, b.name, a.name)
}

// inRemovalOrder applies rule 3.
func inRemovalOrder(semaphores, templates []*removal) []*removal {
	return sortTopologically(slices.Concat(semaphores, templates), templates, isRemovedBefore)
}

// sortTopologically returns items in their order, except that each comes after the templates that must precede it. So
// the report of an import keeps its order where no patterns overlap. The templates must be among the items. Sorting all
// templates by precedence would be safe too, but an import prints each write immediately, and a list sorted by the
// length of its patterns is hard to review.
func sortTopologically[T any](items, templates []*T, precedes func(template, item *T) bool) (sorted []*T) {
	visited := map[*T]bool{}
	var visit func(*T)
	visit = func(item *T) {
		if visited[item] {
			return
		}
		visited[item] = true
		for _, template := range templates {
			if precedes(template, item) {
				visit(template)
			}
		}
		sorted = append(sorted, item)
	}
	for _, item := range items {
		visit(item)
	}
	return sorted
}

// checkOverridesStored returns an error if writing e could change a name that one of the failed entries should define.
// templates are those that the server had before the import.
func (e *definitionEntry) checkOverridesStored(failed []*definitionEntry, templates []client.Template) error {
	if e.section != sectionTemplates {
		return nil
	}
	for _, other := range failed {
		keepsOldDefinition := other.rev > 0 && !other.createdByRequest
		if keepsOldDefinition || !overrides(other.section, other.name, e.name) {
			continue
		}
		// The names are also out of reach if they follow an old template that overrides e.
		if old := TemplateFor(templates, other.name); old == nil || !lint.TakesNames(old.Pattern, e.name) {
			return invalid("not imported, because %s overrides it and must be stored first",
				displayName(other.section, other.name))
		}
	}
	return nil
}
