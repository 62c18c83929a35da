package semaphore

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/tidwall/btree"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/definition"
	"github.com/permitd/permitd/engine/internal/observation"
	"github.com/permitd/permitd/engine/internal/storage"
)

// Template defines the semaphores that match its pattern and are not declared.
type Template struct {
	// Pattern is a name in which * stands for any text.
	Pattern string `json:"pattern"`
	// Rev grows by one with each change.
	Rev        int64      `json:"rev"`
	ChangedAt  time.Time  `json:"changed_at,omitzero"`
	ChangedBy  string     `json:"changed_by,omitempty"`
	Definition Definition `json:"definition"`
	// Lost is the Unix time of a loss of data. In the window of that time, the quotas of the template's names begin
	// empty.
	Lost int64 `json:"lost,omitempty"`
	// Emptied says that the window of Lost is not over, and that no refill has ended the loss.
	Emptied bool `json:"-"`

	// Observed is set with ObserveOnly, and counts all names of the template together.
	Observed *Observation `json:"-"`
}

// templates has the templates of a state. Changing 100,000 semaphores at once would stall the leader, so a change of a
// template only begins a new generation. A semaphore catches up when it is next used or looked at. The others are
// reached by the sweep, which is a pass over all semaphores in the order of their names, sliceMax at a time.
type templates struct {
	// list has the most specific template first.
	list []*Template
	// shared has the definition of each template, by pattern.
	shared map[string]*definition.Shared
	// observed has the counter of each template, by pattern. It is nil unless the template only observes.
	observed   map[string]*observation.Counter
	generation int64
	// sweep is set while a sweep is under way, and runs its next slice.
	sweep alarm
	// sweepFrom is the name at which the sweep goes on.
	sweepFrom string
	// evictable has semaphores that were made from a template, and were idle when they were put here. They are ordered
	// by evictAt.
	evictable *btree.BTreeG[*semaphore]
}

// find returns where a pattern is in the list, or belongs.
func (ts *templates) find(pattern string) (int, bool) {
	return slices.BinarySearchFunc(ts.list, pattern, func(t *Template, pattern string) int {
		return ComparePatterns(t.Pattern, pattern)
	})
}

// setTemplate adds or replaces a template.
func (s *State) setTemplate(t *Template) {
	ts := &s.templates
	ts.shared[t.Pattern] = s.definitions.Hold(s.definitions.Intern(t.Definition), ts.shared[t.Pattern])
	t.Definition = ts.shared[t.Pattern].Definition
	ts.observed[t.Pattern] = s.counterFor(ts.observed[t.Pattern], t.Definition.ObserveOnly)
	if i, ok := ts.find(t.Pattern); ok {
		ts.list[i] = t
	} else {
		ts.list = slices.Insert(ts.list, i, t)
	}
}

// match returns the template for a name; nil if there is none.
func (ts *templates) match(name string) *Template {
	for _, t := range ts.list {
		if Matches(t.Pattern, name) {
			return t
		}
	}
	return nil
}

// Template returns the template with exactly this pattern, or ErrUnknownTemplate.
func (s *State) Template(pattern string) (Template, error) {
	i, ok := s.templates.find(pattern)
	if !ok {
		return Template{}, &Error{
			Kind:   ErrUnknownTemplate.Kind,
			Detail: fmt.Sprintf("there is no template %s", pattern),
		}
	}
	return s.describeTemplate(*s.templates.list[i]), nil
}

// TemplateOf returns the pattern of the template that defines a semaphore, or would create it; "" if there is none. It
// changes nothing.
func (s *State) TemplateOf(name string) string {
	if len(s.templates.list) == 0 {
		return ""
	}
	switch sem, ok := s.semaphores.Get(name); {
	case ok && sem.declared:
		return ""
	case ok && sem.generation == s.templates.generation && !sem.orphaned:
		return sem.template
	}
	if t := s.templates.match(name); t != nil {
		return t.Pattern
	}
	return ""
}

// Templates returns all templates, in the byte order of their patterns.
func (s *State) Templates() []Template {
	list := make([]Template, len(s.templates.list))
	for i, t := range s.templates.list {
		list[i] = s.describeTemplate(*t)
	}
	slices.SortFunc(list, func(a, b Template) int { return cmp.Compare(a.Pattern, b.Pattern) })
	return list
}

// PutTemplate sets a template as Put declares a semaphore, and applies it to the semaphores that it is the best match
// for. Errors are ErrInvalid, also beyond TemplatesMax, ErrRevMismatch and ErrUpgradeRequired.
func (s *State) PutTemplate(
	now time.Duration, at time.Time, pattern string, d Definition, c Condition, by string,
) (result Template, created bool, err error) {
	s.Expire(now)
	err = cmp.Or(
		ValidText("pattern", pattern, 1, NameMax),
		d.Validate(),
		s.needsFormat(storage.FormatTemplates, "templates"),
		s.storable(&d),
	)
	if err != nil {
		return Template{}, false, err
	}
	d = d.WithDefaults()
	old, _ := s.Template(pattern)
	d.Pause = s.pauseOf(&d, &old.Definition, at, by)
	same := definition.Equal(old.Definition, &d)
	if same && old.ChangedBy == by && c.ledTo(old.Rev, s.firstRev(pattern)) {
		return old, c.IfAbsent, nil
	}
	if err := c.check("template", pattern, old.Rev); err != nil {
		return Template{}, false, err
	}
	if same {
		return old, false, nil
	}
	if old.Rev == 0 && len(s.templates.list) >= TemplatesMax {
		return Template{}, false, invalid("pattern",
			"there are %d templates already; delete one, or use a wider pattern", TemplatesMax)
	}
	t := &Template{Pattern: pattern, Rev: old.Rev + 1, ChangedAt: at, ChangedBy: by, Definition: d, Lost: old.Lost}
	if old.Rev == 0 {
		t.Rev = s.firstRev(pattern)
		t.Lost = s.recentLoss()
	}
	before := templates{list: slices.Clone(s.templates.list)}
	s.setTemplate(t)
	s.templateChanged(pattern, s.encoder.Encode(t), &before)
	return s.describeTemplate(*t), old.Rev == 0, nil
}

// DeleteTemplate removes a template. Its semaphores follow the next best one. Without one they keep their definition
// for those who hold and wait, and go when they are idle. If the template only observed, the next request with a Limit
// defines such a name anew. Errors are ErrUnknownTemplate and ErrRevMismatch.
func (s *State) DeleteTemplate(now time.Duration, pattern string, c Condition) error {
	s.Expire(now)
	t, err := s.Template(pattern)
	if err = cmp.Or(err, Condition{IfRev: c.IfRev}.check("template", pattern, t.Rev)); err != nil {
		return err
	}
	before := templates{list: slices.Clone(s.templates.list)}
	i, _ := s.templates.find(pattern)
	s.templates.list = slices.Delete(s.templates.list, i, i+1)
	s.retireRev(pattern, t.Rev)
	s.definitions.Hold(nil, s.templates.shared[pattern])
	delete(s.templates.shared, pattern)
	delete(s.templates.observed, pattern)
	s.templateChanged(pattern, "", &before)
	return nil
}

func (s *State) templateChanged(pattern, record string, before *templates) {
	s.changes.set(templatePrefix+pattern, record)
	s.templates.generation++
	s.templates.sweepFrom = ""
	s.setAlarm(&s.templates.sweep, s.now)
	s.resetShareBalances(pattern, before)
	s.ledger.Redefine()
	s.Expire(s.now)
}

// resetShareBalances drops the balances of the shares of each name to which the change of a template gives another
// ShareBy. The sweeps cannot do that for a name that is unloaded, since a balance does not say by what it was shared.
func (s *State) resetShareBalances(pattern string, before *templates) {
	if !sharedDifferently(pattern, before, &s.templates) {
		return
	}
	prefix, _, _ := strings.Cut(pattern, "*")
	for key := range s.ledger.Range(prefix, "") {
		name, _, ofShare := strings.Cut(key, shareSeparator)
		if !ofShare || before.shareBy(name) == s.templates.shareBy(name) {
			continue
		}
		if sem, loaded := s.semaphores.Get(name); loaded {
			s.applyTemplates(sem)
		} else {
			s.ledger.Drop(key)
		}
	}
}

// sharedDifferently reports whether the change of a template may take a name from one ShareBy to another. Few changes
// do, and the others need not look at every balance.
func sharedDifferently(pattern string, before, after *templates) bool {
	i, existed := before.find(pattern)
	j, exists := after.find(pattern)
	if existed && exists {
		return before.list[i].Definition.ShareBy != after.list[j].Definition.ShareBy
	}
	attributes := map[string]bool{}
	for _, t := range slices.Concat(before.list, after.list) {
		attributes[t.Definition.ShareBy] = true
	}
	delete(attributes, "")
	return len(attributes) > 1
}

// shareBy returns the ShareBy that the templates give a name, or "" if none matches.
func (ts *templates) shareBy(name string) string {
	if t := ts.match(name); t != nil {
		return t.Definition.ShareBy
	}
	return ""
}

// sweepTemplates applies the templates to the next slice of the semaphores.
func (s *State) sweepTemplates() {
	left := sliceMax
	s.semaphores.Ascend(s.templates.sweepFrom, func(name string, sem *semaphore) bool {
		left--
		if left < 0 {
			s.templates.sweepFrom = name
			s.setAlarm(&s.templates.sweep, s.now+slicePause)
			return false
		}
		s.applyTemplates(sem)
		return true
	})
}

// applyTemplates brings semaphores up to date with the templates, and reports whether that changed any. It removes
// none.
func (s *State) applyTemplates(semaphores ...*semaphore) (changed bool) {
	for _, sem := range semaphores {
		if sem.declared || sem.generation == s.templates.generation {
			continue
		}
		t := s.templates.match(sem.name)
		sem.generation = s.templates.generation
		sem.orphaned = t == nil && sem.template != ""
		if t != nil {
			s.referTo(sem, s.templates.shared[t.Pattern])
		}
		switch d := s.inherited(sem, t); {
		case sem.orphaned:
			s.redefine(sem, sem.def)
			changed = true
		case t == nil:
		case t.Pattern == sem.template && definition.Equal(d, &sem.def):
			sem.def = d // All names of the template share one copy.
		default:
			sem.rev++
			sem.template = t.Pattern
			sem.changedAt = t.ChangedAt
			sem.changedBy = t.ChangedBy
			s.redefine(sem, d)
			changed = true
		}
	}
	return changed
}

// referTo notes which shared definition a semaphore of the state follows; nil: its own. The caller sets sem.def to
// match.
func (s *State) referTo(sem *semaphore, shared *definition.Shared) {
	if shared != sem.shared {
		sem.shared = s.definitions.Hold(shared, sem.shared)
		s.markSemaphoreDirty(sem)
	}
}

// storesReference reports whether the record of a semaphore refers to its template's definition, instead of having a
// copy.
func (s *State) storesReference(sem *semaphore) bool {
	return sem.shared != nil && s.format >= storage.FormatSharedDefinitions
}

// fromTemplate returns the semaphore that a request for this name would create; nil if no template matches.
func (s *State) fromTemplate(name string) *semaphore {
	t := s.templates.match(name)
	if t == nil {
		return nil
	}
	sem := s.newSemaphore(name, t.Definition)
	if sem.dataLossUnix != t.Lost {
		sem.dataLossUnix = t.Lost
		sem.budgets = budget.Balance{}
		s.defineBudgets(sem)
	}
	sem.template = t.Pattern
	sem.changedAt = t.ChangedAt
	sem.changedBy = t.ChangedBy
	sem.shared = s.templates.shared[t.Pattern]
	sem.usedAt = s.now
	sem.rev += t.Rev - 1 // It counts as if it had been in use during each edit of the template.
	if b := s.ledger.Find(name); b != nil {
		sem.budgets = b.Copy()
		s.defineBudgets(sem)
	}
	return sem
}

// ComparePatterns orders the patterns of templates by precedence: of those that match a name, the first one defines it.
// That is the one with the most characters other than *, and then the first in byte order.
func ComparePatterns(a, b string) int {
	literals := func(pattern string) int { return utf8.RuneCountInString(pattern) - strings.Count(pattern, "*") }
	return cmp.Or(literals(b)-literals(a), cmp.Compare(a, b))
}

// PatternsOverlap reports whether some name matches two patterns. If both have a *, only their beginnings and their
// ends can conflict.
func PatternsOverlap(a, b string) bool {
	x, y := strings.Split(a, "*"), strings.Split(b, "*")
	if len(x) == 1 || len(y) == 1 {
		return Matches(a, b) || Matches(b, a)
	}
	endX, endY := x[len(x)-1], y[len(y)-1]
	beginAlike := strings.HasPrefix(x[0], y[0]) || strings.HasPrefix(y[0], x[0])
	endAlike := strings.HasSuffix(endX, endY) || strings.HasSuffix(endY, endX)
	return beginAlike && endAlike
}

// Matches reports whether a name fits a pattern, in which * stands for any text.
func Matches(pattern, name string) bool {
	first, rest, star := strings.Cut(pattern, "*")
	if !star {
		return pattern == name
	}
	name, ok := strings.CutPrefix(name, first)
	for ok {
		part, next, more := strings.Cut(rest, "*")
		if !more {
			return strings.HasSuffix(name, part)
		}
		_, name, ok = strings.Cut(name, part)
		rest = next
	}
	return false
}
