package declare

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/callopt"
	"github.com/permitd/permitd/server/internal/lint"
	"github.com/permitd/permitd/server/internal/parse"
)

// One semaphore or template of a file, and how it is merged with what the server has.

const sectionSemaphores, sectionTemplates, sectionPolicies = "semaphores", "templates", "policies"

func displayName(section, name string) string {
	if section == sectionTemplates {
		return "the template " + name
	}
	return name
}

// definitionEntry is a semaphore or a template of a file.
type definitionEntry struct {
	section, name string
	lines         parse.Lines
	written       client.Definition
	// blanks are the fields that are named without a value.
	blanks      [][]string
	checkMemory func() error

	// load sets the fields below.

	// rev is the revision on the server before the import, or 0 if the entry is new.
	rev int64
	// before is the definition on the server before the import.
	before client.Definition
	// createdByRequest says that a request created the semaphore, so the import changes it in any case.
	createdByRequest bool
	// formerTemplate is the template that has defined the semaphore so far.
	formerTemplate string
	// pausedTemplates lists the paused templates from which a new template takes names.
	pausedTemplates []string
	// pausedBy is the narrowest template that covers a new template, if it is paused. Otherwise it is nil.
	pausedBy *client.Template
	// replaces is what applies to the entry's names so far: before, or the templates that it takes them from.
	replaces []client.Definition
	// definition is what the file says, together with what stays of before.
	definition client.Definition
	// notLowered is the file's lower limit, if the higher one stays.
	notLowered int

	// callerLimits is for lint.CallerLimitsLifted, and nil unless the entry needs that warning.
	callerLimits map[string]int

	// checkResults has the server's answer to each definition that prefetch tried. It is nil unless prefetch has loaded
	// the entry.
	checkResults map[client.Definition]error
}

func (f *File) entries() (entries []*definitionEntry) {
	for _, name := range slices.Sorted(maps.Keys(f.Semaphores)) {
		entries = append(entries, &definitionEntry{
			section: sectionSemaphores,
			name:    name,
			lines:   f.lines,
			written: f.Semaphores[name],
		})
	}
	// Paused templates come last. Otherwise an import that repeats an interrupted one, or runs beside it, would find
	// them on the server, and pause the file's other templates within them.
	var open, paused []string
	for _, pattern := range slices.Sorted(maps.Keys(f.Templates)) {
		if f.Templates[pattern].Paused {
			paused = append(paused, pattern)
		} else {
			open = append(open, pattern)
		}
	}
	for _, pattern := range slices.Concat(open, paused) {
		entries = append(entries, &definitionEntry{
			section: sectionTemplates,
			name:    pattern,
			lines:   f.lines,
			written: f.Templates[pattern],
		})
	}
	blanks := map[[2]string][][]string{}
	for _, path := range f.lines.Blanks() {
		if len(path) > 2 && path[2] != "description" {
			blanks[[2]string(path)] = append(blanks[[2]string(path)], path[2:])
		}
	}
	for _, e := range entries {
		e.blanks = blanks[[2]string{e.section, e.name}]
		e.checkMemory = f.checkMemory
	}
	return entries
}

// line returns where a field of the entry stands in the file.
func (e *definitionEntry) line(field []string) int {
	return e.lines.Of(append([]string{e.section, e.name}, field...)...)
}

// hasField reports whether the file has a field of the entry, even if it is null.
func (e *definitionEntry) hasField(field ...string) bool {
	return e.lines.Has(append([]string{e.section, e.name}, field...)...)
}

// load reads an entry from the server, and merges the two.
func (im *Importer) load(ctx context.Context, c *client.Client, e *definitionEntry, templates []client.Template) error {
	if err := e.checkMemory(); err != nil { // Each entry keeps the server's definition beside its own.
		return err
	}
	if err := e.read(ctx, c, templates); err != nil && !isNotFound(err) {
		return err
	}
	e.definition = e.written
	e.notLowered = e.keepLimit(im.Lower)
	e.keepUnnamed(im.prunes(e.name))
	return nil
}

// read notes what the server has. A semaphore that follows a template counts as new, apart from its pause: what an
// import does must not depend on whether someone has used the name lately.
func (e *definitionEntry) read(ctx context.Context, c *client.Client, templates []client.Template) error {
	if e.section == sectionTemplates {
		t, err := c.Template(ctx, e.name)
		e.rev = t.Rev
		e.before = t.Definition
		e.pausedTemplates = nil
		e.replaces = []client.Definition{t.Definition}
		for _, old := range templates {
			if e.rev > 0 || !lint.TakesNames(e.name, old.Pattern) {
				continue
			}
			e.replaces = append(e.replaces, old.Definition)
			if old.Definition.Paused {
				e.pausedTemplates = append(e.pausedTemplates, old.Pattern)
			}
		}
		wider := TemplateFor(templates, e.name)
		e.pausedBy = nil
		if e.rev == 0 && wider != nil && wider.Definition.Paused {
			e.pausedBy = wider
		}
		if e.written.ObserveOnly && wider == nil {
			e.callerLimits = callerLimits(ctx, c, e.name)
		}
		return err
	}
	s, err := c.Semaphore(ctx, e.name)
	// A server before 0.6 does not find an unused name.
	if t := TemplateFor(templates, e.name); err != nil && t != nil {
		s.Status.Template = t.Pattern
		s.Definition = t.Definition
	}
	e.replaces = []client.Definition{s.Definition}
	e.rev = s.Rev
	e.before = s.Definition
	e.createdByRequest = !s.Declared
	e.formerTemplate = s.Status.Template
	if e.formerTemplate != "" {
		e.rev = 0
		e.before = client.Definition{Paused: s.Definition.Paused}
	}
	return err
}

// callerLimits returns the limits of the semaphores that match a pattern, and that callers have created.
func callerLimits(ctx context.Context, c *client.Client, pattern string) map[string]int {
	prefix, _, _ := strings.Cut(pattern, "*")
	limits := map[string]int{}
	searched := 0
	for s, err := range c.BriefSemaphores(ctx, prefix) {
		searched++
		// An import must not fail for the examples of a warning.
		if err != nil || searched > lint.SearchMax {
			break
		}
		if !s.Declared && s.Status.Template == "" && semaphore.Matches(pattern, s.Name) {
			limits[s.Name] = s.Definition.Limit
		}
	}
	return limits
}

// TemplateFor returns the template that defines a name unless it is declared, or nil.
func TemplateFor(templates []client.Template, name string) (best *client.Template) {
	for i := range templates {
		t := &templates[i]
		if !semaphore.Matches(t.Pattern, name) {
			continue
		}
		if best == nil || semaphore.ComparePatterns(t.Pattern, best.Pattern) < 0 {
			best = t
		}
	}
	return best
}

func (e *definitionEntry) put(
	ctx context.Context, c *client.Client, d client.Definition, ifRev int64,
) (rev int64, err error) {
	if e.section == sectionTemplates {
		if d.Paused && e.pausedBy != nil {
			ctx = callopt.WithPauseReason(ctx, e.pausedBy.Pause.Reason)
		}
		t, err := c.PutTemplate(ctx, e.name, d, ifRev)
		return t.Rev, err
	}
	s, err := c.Put(ctx, e.name, d, ifRev)
	return s.Rev, err
}

func copyLimits(d client.Definition) *client.Limits { return new(*cmp.Or(d.Limits, &client.Limits{})) }

// keepLimit keeps a higher limit and its slots unless lower is set, and then returns the limit that the file asks for.
func (e *definitionEntry) keepLimit(lower bool) (wanted int) {
	wanted = canonical(e.definition).Limit
	if wanted >= e.before.Limit || lower {
		return 0
	}
	limits := copyLimits(e.definition)
	limits.Slots = e.before.Lists().Slots
	e.definition.Limit = e.before.Limit
	e.definition.Limits = limits
	return wanted
}

// keepUnnamed keeps what operators set by hand and the file does not name: a pause, disabled slots that still exist,
// and without prune the policies.
func (e *definitionEntry) keepUnnamed(prune bool) {
	before := e.before
	d := &e.definition
	d.Paused = d.Paused || before.Paused || e.pausedBy != nil
	if !prune && !e.hasField("policy") {
		d.Policy = before.Policy
	}
	if !prune && !e.hasField("shadow") {
		d.Shadow = before.Shadow
	}
	limits := copyLimits(*d)
	if limits.DisabledSlots != nil || before.Lists().DisabledSlots == nil {
		return
	}
	limit := canonical(*d).Limit
	for _, slot := range before.Lists().DisabledSlots {
		number, err := parse.Int(slot)
		isNumberedSlot := len(limits.Slots) == 0 && err == nil && number < limit
		if slices.Contains(limits.Slots, slot) || isNumberedSlot {
			limits.DisabledSlots = append(limits.DisabledSlots, slot)
			d.Limits = limits
		}
	}
}
