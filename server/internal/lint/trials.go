package lint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/permitd/permitd/server/internal/cmdline"
)

// Enforced is the warning for a semaphore or a template that only observed, and is replaced by a definition that does
// not say so.
func Enforced(name string) string {
	return name + " only observed, and is enforced from now on: the new definition lacks observe_only"
}

// LeftObserving returns the warnings for a template whose trial has ended, while that of some declared names goes on.
// They name those semaphores only if mayRead is set.
func LeftObserving(pattern string, names []string, mayRead bool) (warnings []string) {
	const namesMax = 10
	if len(names) > 0 && !mayRead {
		return []string{"names of " + pattern +
			" with a definition of their own still only observe; permitd ls shows them to a token with the scope read"}
	}
	for _, name := range names[:min(len(names), namesMax)] {
		enforce := cmdline.Format("edit --observe-only=false", name)
		warnings = append(warnings,
			fmt.Sprintf("%s stays unlimited, because its own definition only observes; `%s` enforces it", name, enforce))
	}
	if len(names) > namesMax {
		warnings = append(warnings,
			fmt.Sprintf("in all, %d names of %s still only observe; permitd ls shows them", len(names), pattern))
	}
	return warnings
}

// Lifted returns a warning that names the limits which are no longer enforced, if a definition that only observes
// replaces one that does not. before and after are as for Definition, and before is the zero definition for a name that
// is new.
func Lifted(name string, before, after any) []string {
	old := read(before)
	if old.Limit == 0 || old.ObserveOnly || !read(after).ObserveOnly {
		return nil
	}
	var limits []string
	if !old.isPureRate() {
		limits = append(limits, fmt.Sprint("the limit of ", old.Limit))
	}
	for _, id := range slices.Sorted(maps.Keys(old.Budgets)) {
		b := old.Budgets[id]
		limits = append(limits, fmt.Sprintf("the %s %s of %s", b.kind(), id, cmp.Or(b.Rate, fmt.Sprint(b.Quota))))
	}
	if old.ShareMax > 0 || len(old.ShareOverrides) > 0 {
		limits = append(limits, "the cap of each "+old.ShareBy)
	}
	if len(old.ShareBudgets) > 0 {
		limits = append(limits, "the budgets of each "+old.ShareBy)
	}
	lifted := strings.Join(limits, ", ")
	return []string{name + " was enforced, and only observes from now on; no longer enforced: " + lifted}
}

// CallerLimitsLifted is the warning for a new template that only observes, and has names that no other template had.
// limits has the limits of those names that callers have created and that still exist. A nightly job's lock is long
// gone, so it may be empty.
func CallerLimitsLifted(pattern string, limits map[string]int) string {
	const examplesMax = 5
	text := "the new template " + pattern +
		" only observes; no longer enforced: any limit that callers pass for its names, as with --limit"
	for _, name := range slices.Sorted(maps.Keys(limits))[:min(len(limits), examplesMax)] {
		text += fmt.Sprintf(", the limit of %d on %s", limits[name], name)
	}
	return text
}
