package declare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/lint"
)

// removal is a declared semaphore or a template that the file lacks.
type removal struct {
	section, name string
	definition    client.Definition
	balances      map[string]int64
	// skipReason is why it stays. It is "" if it is removed.
	skipReason string
	// next is the template that takes over, or nil if there is none.
	next *client.Template
}

// CheckNotEmpty refuses to prune by a file that would remove everything: a failed export, or another team's file.
func (im *Importer) CheckNotEmpty(f *File) error {
	switch {
	case slices.ContainsFunc(f.entries(), func(e *definitionEntry) bool { return im.prunes(e.name) }):
		return nil
	case im.Prefix != "":
		return fmt.Errorf("the file has no semaphore or template under %q, so --prune would remove them all; use permitd delete for that",
			im.Prefix)
	}
	return errors.New(
		"the file is empty of semaphores and templates, so --prune would remove them all; use permitd delete for that")
}

// reasonToKeep returns why a semaphore, called subject, must not be pruned, or "" if it may.
func reasonToKeep(s *client.Semaphore, subject string) string {
	switch {
	case s.Status.InUse+s.Status.Cooling > 0:
		return subject + " is held"
	case s.Status.Waiting > 0:
		return subject + " is awaited"
	case s.Definition.Paused:
		return subject + " is paused"
	}
	return ""
}

// templatesAfter returns the server's templates as they are once the entries are applied, by pattern.
func templatesAfter(ctx context.Context, c *client.Client, entries []*definitionEntry) ([]client.Template, error) {
	templates, err := listTemplates(ctx, c)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if e.section == sectionTemplates {
			templates = slices.DeleteFunc(templates, func(t client.Template) bool { return t.Pattern == e.name })
			templates = append(templates, client.Template{Pattern: e.name, Definition: e.definition})
		}
	}
	slices.SortFunc(templates, func(a, b client.Template) int { return cmp.Compare(a.Pattern, b.Pattern) })
	return templates, nil
}

// planRemovals lists what to prune, the semaphores first. A template stays while one of its names is in use.
func (im *Importer) planRemovals(
	ctx context.Context, c *client.Client, f *File, entries []*definitionEntry,
) ([]removal, error) {
	templates, err := templatesAfter(ctx, c, entries)
	if err != nil {
		return nil, err
	}
	var semaphores, patterns []removal
	// used has the reason to keep a template, by pattern.
	used := map[string]string{}
	for s, err := range c.BriefSemaphores(ctx, im.Prefix) {
		_, named := f.Semaphores[s.Name]
		switch {
		case err != nil:
			return nil, err
		case named:
		case s.Declared:
			semaphores = append(semaphores, removal{
				section:    sectionSemaphores,
				name:       s.Name,
				definition: s.Definition,
				balances:   lint.WithoutTopUps(s.Status.Detail().Balances, s.Status.Detail().TopUps),
				skipReason: reasonToKeep(&s, "it"),
			})
		default:
			if t := TemplateFor(templates, s.Name); t != nil && used[t.Pattern] == "" {
				used[t.Pattern] = reasonToKeep(&s, s.Name)
			}
		}
	}
	var remaining []client.Template
	for _, t := range templates {
		if t.Definition.Paused {
			used[t.Pattern] = "it is paused"
		}
		_, named := f.Templates[t.Pattern]
		if !named && im.prunes(t.Pattern) {
			patterns = append(patterns, removal{
				section:    sectionTemplates,
				name:       t.Pattern,
				definition: t.Definition,
				skipReason: used[t.Pattern],
			})
		}
		if named || !im.prunes(t.Pattern) || used[t.Pattern] != "" {
			remaining = append(remaining, t)
		}
	}
	removals := append(semaphores, patterns...)
	for i, r := range removals {
		removals[i].next = TemplateFor(remaining, r.name)
	}
	return removals, nil
}

// remove makes the removals, or in a dry run reports them.
func (im *Importer) remove(ctx context.Context, c *client.Client, removals []removal) error {
	for _, r := range removals {
		name := displayName(r.section, r.name)
		next := ""
		if r.next != nil {
			next = fmt.Sprintf(" → the template %s (limit %d)", r.next.Pattern, canonical(r.next.Definition).Limit)
		}
		if r.skipReason == "" && !im.DryRun {
			// Somebody else may have removed it meanwhile.
			if err := r.delete(ctx, c); isUnknownName(err) {
				continue
			} else if err != nil {
				return fmt.Errorf("remove %s: %w", name, err)
			}
		}
		switch {
		case r.skipReason != "" && im.DryRun:
			im.Report(fmt.Sprintf("would skip %s: %s", name, r.skipReason))
		case r.skipReason != "":
			im.Report(fmt.Sprintf("skipped %s: %s", name, r.skipReason))
		case im.DryRun:
			im.Report(fmt.Sprintf("would remove %s: %s%s", name, describeSettings(r.definition), next))
		default:
			im.Report("removed " + name + next)
		}
		if r.skipReason == "" && r.next == nil {
			im.Warn(fmt.Sprintf("once it is removed, a caller can create %s anew, with a limit of its own", r.name))
		}
		if r.skipReason == "" {
			after := cmp.Or(r.next, &client.Template{}).Definition
			im.warnAll(lint.Forgotten(r.name, r.definition, after, r.balances))
			im.warnAll(lint.Lifted(r.name, r.definition, after))
		}
	}
	return nil
}

// delete sets skipReason instead if a semaphore has come into use since the plan.
func (r *removal) delete(ctx context.Context, c *client.Client) error {
	if r.section == sectionTemplates {
		return c.DeleteTemplate(ctx, r.name)
	}
	s, err := c.Semaphore(ctx, r.name)
	r.skipReason = reasonToKeep(&s, "it")
	if err != nil || r.skipReason != "" {
		return err
	}
	err = c.Delete(ctx, r.name, false, "import --prune")
	if problemOf(err).Kind == "semaphore_in_use" {
		r.skipReason = "it is held"
		err = nil
	}
	return err
}
