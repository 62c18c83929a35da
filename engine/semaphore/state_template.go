package semaphore

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/definition"
)

// This file lets operators read, change and delete templates, and applies those changes to the semaphores. The catalog
// keeps the templates (catalog_templates.go).

// Template returns the template with exactly this pattern, or ErrUnknownTemplate.
func (s *State) Template(pattern string) (Template, error) {
	i, ok := s.catalog.templates.find(pattern)
	if !ok {
		return Template{}, &Error{
			Kind:   ErrUnknownTemplate.Kind,
			Detail: fmt.Sprintf("there is no template %s", pattern),
		}
	}
	return s.catalog.describeTemplate(*s.catalog.templates.list[i]), nil
}

// HasTemplate reports whether a template has exactly this pattern.
func (s *State) HasTemplate(pattern string) bool {
	_, ok := s.catalog.templates.find(pattern)
	return ok
}

// TemplateOf returns the pattern of the template that defines a semaphore, or would create it; "" if there is none. It
// changes nothing.
func (s *State) TemplateOf(name string) string {
	if len(s.catalog.templates.list) == 0 {
		return ""
	}
	switch sem, ok := s.catalog.semaphores.Get(name); {
	case ok && sem.origin == originDeclared:
		return ""
	case ok && sem.generation == s.catalog.templates.generation && sem.origin != originOrphaned:
		return sem.template
	}
	if t := s.catalog.templates.match(name); t != nil {
		return t.Pattern
	}
	return ""
}

// Templates returns all templates, in the byte order of their patterns.
func (s *State) Templates() []Template { return s.TemplatesNear("*") }

// TemplatesNear is like Templates, but leaves out those that cannot share a name with pattern, because the two begin
// differently.
func (s *State) TemplatesNear(pattern string) []Template {
	prefix := prefixOf(pattern)
	var near []*Template
	for _, t := range s.catalog.templates.list {
		if strings.HasPrefix(t.Pattern, prefix) || strings.HasPrefix(prefix, prefixOf(t.Pattern)) {
			near = append(near, t)
		}
	}
	slices.SortFunc(near, func(a, b *Template) int { return cmp.Compare(a.Pattern, b.Pattern) })
	list := make([]Template, len(near))
	for i, t := range near {
		list[i] = s.catalog.describeTemplate(*t)
	}
	return list
}

// PutTemplate creates or replaces a template, and applies it to the semaphores for which it is the best match. at is
// the wall time of the change, and by is the operator. Errors are ErrRevMismatch and ErrInvalid, which is also the
// error for more than TemplatesMax templates.
func (s *State) PutTemplate(
	now time.Duration, at time.Time, pattern string, d Definition, c Condition, by string,
) (result Template, created bool, err error) {
	s.Expire(now)
	if err := cmp.Or(ValidText("pattern", pattern, 1, NameMax), d.Validate()); err != nil {
		return Template{}, false, err
	}
	d = d.WithDefaults()
	old, _ := s.Template(pattern) // old.Rev is 0 if the template is new.
	d.Pause = pauseDetails(&d, &old.Definition, at, by)

	// The retry of a change that was applied succeeds, although its condition no longer holds.
	same := definition.Equal(old.Definition, &d)
	retriesLastChange := same && old.ChangedBy == by && c.wouldProduceRev(old.Rev, s.catalog.firstRev(pattern))
	if retriesLastChange {
		return old, c.IfAbsent, nil
	}
	if err := c.check("template", pattern, old.Rev); err != nil {
		return Template{}, false, err
	}
	if same {
		return old, false, nil
	}
	if old.Rev == 0 && len(s.catalog.templates.list) >= TemplatesMax {
		return Template{}, false, invalid("pattern",
			"there are %d templates already; delete one, or use a wider pattern", TemplatesMax)
	}

	t := &Template{Pattern: pattern, Rev: old.Rev + 1, ChangedAt: at, ChangedBy: by, Definition: d, Lost: old.Lost}
	if old.Rev == 0 {
		t.Rev = s.catalog.firstRev(pattern) // This is above the revision of any deleted template with this pattern.
		t.Lost = s.budgets.recentLoss()
	} else {
		// Remember the amounts that the old definition accepted from requests, and that the new one does not.
		s.catalog.retireAmounts(pattern, &old.Definition, &d)
	}
	before := s.catalog.templates.snapshot()
	s.catalog.setTemplate(t)
	s.templateChanged(pattern, s.changes.encoder.Encode(t), before)
	result = s.catalog.describeTemplate(*t)
	if old.Definition.ObserveOnly && !d.ObserveOnly {
		result.EndedTrials = s.endCopiedTrials(t)
	}
	return result, old.Rev == 0, nil
}

// endCopiedTrials ends the trials that semaphores have copied from t, and returns the names of those semaphores. Say an
// operator edits deploy/api while deploy/* is on trial. That declares deploy/api, with a copy of ObserveOnly. When
// deploy/* begins to enforce its limit, deploy/api must too. Both changes are stored in one batch, so that no failover
// leaves the semaphore unenforced.
func (s *State) endCopiedTrials(t *Template) (names []string) {
	prefix := prefixOf(t.Pattern)
	s.catalog.exceptions.Ascend(prefix, func(name string, sem *semaphore) bool {
		if sem.origin == originDeclared && sem.def.TrialOf == t.Pattern {
			names = append(names, name)
		}
		return strings.HasPrefix(name, prefix)
	})
	for _, name := range names {
		sem, _ := s.catalog.exceptions.Get(name)
		d := sem.def
		d.ObserveOnly, d.TrialOf = false, ""
		sem.rev++
		sem.changedAt, sem.changedBy = t.ChangedAt, t.ChangedBy
		s.redefine(sem, d)
	}
	s.Expire(s.now)
	return names
}

// DeleteTemplate removes a template. Its semaphores follow the next best template. A semaphore that matches none is
// orphaned: it keeps its definition for its holders and waiters, and is dropped when it is idle, unless a request
// adopts it (state_named_adopt.go). Errors are ErrUnknownTemplate and ErrRevMismatch.
func (s *State) DeleteTemplate(now time.Duration, pattern string, c Condition) error {
	s.Expire(now)
	t, err := s.Template(pattern)
	if err = cmp.Or(err, Condition{IfRev: c.IfRev}.check("template", pattern, t.Rev)); err != nil {
		return err
	}
	before := s.catalog.templates.snapshot()
	s.catalog.removeTemplate(&t)
	s.templateChanged(pattern, "", before)
	return nil
}

// templateChanged stores the record of a template, which is "" for a deletion, and begins a sweep. before has the
// templates as they were before the change.
func (s *State) templateChanged(pattern, record string, before *templates) {
	s.changes.set(templatePrefix+pattern, record)
	s.catalog.beginSweep()
	s.resetTenantBalances(pattern, before)
	s.budgets.ledger.Redefine()
	s.Expire(s.now)
}

// resetTenantBalances drops the balances of tenants wherever the change of a template alters ShareBy, say from tenant
// to user. The sweep cannot do that, because it visits only the semaphores in memory. An idle semaphore may have been
// dropped, while its balances stay in the ledger. And a balance does not record the ShareBy under which it was made.
func (s *State) resetTenantBalances(pattern string, before *templates) {
	if !mayChangeShareBy(pattern, before, &s.catalog.templates) {
		return
	}
	for key := range s.budgets.ledger.Range(prefixOf(pattern), "") {
		name, _, isOfTenant := strings.Cut(key, tenantSeparator)
		if !isOfTenant || before.shareBy(name) == s.catalog.templates.shareBy(name) {
			continue
		}
		if sem, loaded := s.catalog.semaphores.Get(name); loaded {
			s.applyTemplates(sem)
		} else {
			s.budgets.ledger.Drop(key)
		}
	}
}

// mayChangeShareBy reports whether the change of a template may take a semaphore from one ShareBy to another. Few
// changes do, so this check usually saves a walk over the balances.
func mayChangeShareBy(pattern string, before, after *templates) bool {
	i, existed := before.find(pattern)
	j, exists := after.find(pattern)
	if existed && exists {
		return before.list[i].Definition.ShareBy != after.list[j].Definition.ShareBy
	}
	// The template was added or deleted, so semaphores may move between it and any other template.
	attributes := map[string]bool{}
	for _, t := range slices.Concat(before.list, after.list) {
		attributes[t.Definition.ShareBy] = true
	}
	delete(attributes, "")
	return len(attributes) > 1
}

// sweepTemplates applies the templates to the next slice of the semaphores.
func (s *State) sweepTemplates() {
	left := itemsPerSlice
	s.catalog.semaphores.Ascend(s.catalog.templates.sweepFrom, func(name string, sem *semaphore) bool {
		left--
		if left < 0 {
			s.catalog.continueSweep(name, s.now+slicePause)
			return false
		}
		s.applyTemplates(sem)
		return true
	})
}

// applyTemplates brings semaphores up to date with the templates, and reports whether it redefined any of them. It
// removes no semaphore from the state.
//
// An undeclared semaphore takes the definition of the template that matches it best. It keeps a pause or a resume that
// an operator has set for its name alone, and a limit or rate that requests have named and the template does not set.
// If no template matches any more, the semaphore is orphaned and keeps its definition.
func (s *State) applyTemplates(semaphores ...*semaphore) (changed bool) {
	for _, sem := range semaphores {
		if !s.catalog.lagsBehindTemplates(sem) {
			continue
		}
		t := s.catalog.templates.match(sem.name)
		sem.generation = s.catalog.templates.generation
		s.catalog.endSpentExemption(sem, t) // A resume of this name alone lasts only as long as the template's pause.
		var d Definition
		if t != nil {
			sem.origin = originTemplate
			s.catalog.setDefinitionVersion(sem, s.catalog.templates.versions[t.Pattern])
			d = t.Definition
		} else if sem.template != "" {
			sem.origin = originOrphaned
		}
		if sem.overridesPause {
			d.Paused, d.Pause = sem.def.Paused, sem.def.Pause
		}
		switch {
		case sem.origin == originOrphaned:
			s.redefine(sem, sem.def) // The definition stays, but a paused orphan must reject its waiters.
			s.offerToWaiters(sem)
			changed = true
		case t == nil: // A request has defined the semaphore, and no template matches it.
		case t.Pattern == sem.template && definition.Equal(d, &sem.def):
			sem.def = d // Nothing has changed, but all names of the template use one copy.
			s.catalog.indexBinding(sem)
		default: // The template has changed, or another one matches now.
			sem.rev++
			sem.template = t.Pattern
			sem.changedAt = t.ChangedAt
			sem.changedBy = t.ChangedBy
			s.redefineByOperator(sem, d)
			changed = true
		}
	}
	return changed
}
