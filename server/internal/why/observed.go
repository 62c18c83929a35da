package why

import (
	"fmt"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// observed describes a limit that only observes, which grants requests beyond the limit and counts them. sem is the
// semaphore that text names. If sem is nil, text may name a template. The result is "" if there is no such limit.
func (r *reader) observed(text string, sem *engine.Semaphore) string {
	switch {
	case sem == nil:
		return r.observedByTemplate(text)
	case !sem.Definition.ObserveOnly:
		return ""
	case sem.Status.Observed == nil: // The semaphore's template has the counts.
		return strings.TrimSpace(sem.Name + " only observes. " + r.observedByTemplate(sem.Template))
	}
	o := sem.Status.Observed
	return sem.Name + " only observes. " + heldBackText(o, mostOften(o.Top, "the "+sem.Definition.ShareBy+" "))
}

// observedByTemplate is observed for a template. It returns "" unless the asker may see all of the template's
// semaphores, since the text names some of them.
func (r *reader) observedByTemplate(pattern string) string {
	if !r.asker.Sees(pattern) {
		return ""
	}
	t := r.template(pattern)
	if t.Observed == nil {
		return ""
	}
	top := mostOften(t.Observed.Top, "")
	if tenants := t.Observed.TopTenants; tenants != nil {
		top += ", by " + mostOften(tenants, "the "+t.Definition.ShareBy+" ")
	}
	return "The template " + pattern + " observes all its names together. " + heldBackText(t.Observed, top)
}

// mostOften writes "the tenant acme (2) and the tenant beta (1)". owner comes before each name.
func mostOften(top []semaphore.NameCount, owner string) string {
	var names []string
	for _, t := range top[:min(len(top), tenantsMax)] {
		names = append(names, fmt.Sprintf("%s%s (%d)", owner, t.Name, t.Count))
	}
	return listText(names)
}

// heldBackText writes "In the last 3h it would have held back 312 of 9100 requests", followed by the causes and by top,
// a text from mostOften that names who was over the limit.
func heldBackText(o *semaphore.Observation, top string) string {
	text := fmt.Sprintf("In the last %s it would have held back %d of %s",
		durationText(o.For), o.OverLimit, countText(int(o.Requests), "request", "requests"))
	var causes []string
	for _, c := range [][2]string{
		{semaphore.CausePermits, "the permits"},
		{semaphore.CauseBudget, "a budget of the semaphore"},
		{semaphore.CauseTenant, "a cap"},
		{semaphore.CauseTenantBudget, "a tenant's own budget"},
	} {
		if n := o.ByCause[c[0]]; n > 0 {
			causes = append(causes, fmt.Sprint(n, " for ", c[1]))
		}
	}
	if causes != nil {
		text += ": " + listText(causes)
	}
	if top != "" {
		text += ". Most often over the limit: " + top
	}
	if o.ByCause[semaphore.CauseBudget]+o.ByCause[semaphore.CauseTenantBudget] > 0 {
		text += ". That count is for callers that do not wait. If they wait, as behind the proxy, a demand above the rate makes all others queue too"
	}
	return text + "."
}
