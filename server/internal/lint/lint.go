// Package lint warns of settings that are valid, but probably not what their author meant. The API and the command line
// share it.
package lint

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/cmdline"
)

// Warning is about a field of a definition; without one, about its name.
type Warning struct {
	Field []string
	Text  string
}

// ShadowIgnored is the warning for a shadow that the server drops.
const ShadowIgnored = "the shadow is ignored: the same policy with the same configuration decides already"

type budgets map[string]budget

type budget struct {
	Counts, Rate string
	Quota, Burst int64
}

// definition has the fields that are checked.
type definition struct {
	Limit          int
	ObserveOnly    bool               `json:"observe_only"`
	ShareMax       int                `json:"share_max"`
	ShareBy        string             `json:"share_by"`
	ShareOverrides map[string]int     `json:"share_overrides"`
	ShareBudgets   map[string]budgets `json:"share_budgets"`
	Budgets        budgets
	Slots          []string
	Policy, Shadow struct{ Name, Config string }
}

// read goes through the JSON of a valid definition, so it takes the server's type and the client's.
func read(value any) (d definition) {
	text, _ := json.Marshal(value) // of strings and numbers: neither can fail
	_ = json.Unmarshal(text, &d)
	return d
}

// Definition checks a semaphore or a template, in the server's type or the client's.
func Definition(name string, template bool, value any) (all []Warning) {
	d := read(value)
	add := func(text string, field ...string) {
		if text != "" {
			all = append(all, Warning{field, text})
		}
	}
	switch star := strings.Contains(name, "*"); {
	case star && !template:
		add(name +
			" is the literal name of one semaphore; a template defines all names that match: permitd template put")
	case !star && template:
		add("the template " + name + " matches only this name; * stands for any text")
	case template:
		add(Pattern(name))
	default:
		add(spaces(name))
	}
	add(shareBy(d.ShareBy), "share_by")
	add(spaces(d.ShareBy), "share_by")
	for _, share := range slices.Sorted(maps.Keys(d.ShareOverrides)) {
		add(spaces(share), "share_overrides", share)
		if strings.Contains(share, "*") {
			add(share+" is the literal name of one tenant; share_max is the cap of all others",
				"share_overrides", share)
		}
	}
	for _, share := range slices.Sorted(maps.Keys(d.ShareBudgets)) {
		add(spaces(share), "share_budgets", share)
	}
	if len(d.Slots) == 1 && strings.ContainsAny(d.Slots[0], " ;") {
		add(fmt.Sprintf("%q is one slot; separate names with commas", d.Slots[0]), "slots")
	}
	costs := d.costs()
	for i, cost := range costs {
		if j := slices.IndexFunc(costs[i+1:], func(other string) bool { return similar(cost, other) }); j >= 0 {
			add(fmt.Sprintf("%s and %s are two different costs; is one misspelt?", cost, costs[i+1+j]), "budgets")
		}
	}
	for _, name := range costs {
		if cost := d.costMeantBy(name, costs); cost != "" {
			const text = "the quota %s is charged 1 for each request, whatever it costs in %s; set counts to %[2]s, or to %[1]s if you mean that"
			add(fmt.Sprintf(text, name, cost), "budgets", name)
		}
	}
	charged := func(cost string) bool { return slices.Contains(costs, cost) }
	for i, b := range []struct{ Name, Config string }{d.Policy, d.Shadow} {
		for _, text := range policies.ReadBuiltinConfig(b.Name, b.Config, charged).Warnings {
			add(b.Name+", "+text, []string{"policy", "shadow"}[i], "config")
		}
	}
	return all
}

// isPureRate reports whether a definition has only budgets. It then has the largest limit without anybody asking for
// it.
func (d *definition) isPureRate() bool { return d.Limit == semaphore.LimitMax && len(d.costs()) > 0 }

// LimitAdded returns a warning if a pure rate gets a limit and keeps its budgets, since the number was probably meant
// as the new rate. before and after are as for Definition.
func LimitAdded(name string, before, after any) []string {
	old, next := read(before), read(after)
	sameBudgets := maps.Equal(old.Budgets, next.Budgets) &&
		maps.EqualFunc(old.ShareBudgets, next.ShareBudgets, maps.Equal)
	if !old.isPureRate() || next.isPureRate() || !sameBudgets {
		return nil
	}
	const text = "%s keeps its rate, and now also has a limit of %d at a time; `%s` removes that limit, and `permitd edit` changes a rate with --rate or --budget"
	return []string{fmt.Sprintf(text, name, next.Limit, cmdline.Format("resize", name, "none"))}
}

// credential matches attributes that seem to hold a secret.
var credential = regexp.MustCompile(`(?i)(api|access|secret)[-_]?key|(token|secret|password)$|^key$`)

// shareBy returns a warning about the name in share_by, or "".
func shareBy(name string) string {
	switch lower := strings.ToLower(name); {
	case name != "user" && (lower == "user" || lower == "users"):
		return fmt.Sprintf("share_by %q is the name of an attribute; for the authenticated user write user", name)
	case name != "" && name[0] != lower[0]:
		return fmt.Sprintf(
			"share_by %q is case-sensitive, and requests without that attribute all count as one tenant; permitd proxy sends a header as %q",
			name, lower)
	case credential.MatchString(name) && !strings.HasPrefix(name, "x-"): // such a header is hashed by the proxy
		return fmt.Sprintf(
			"share_by %s: the names of tenants appear in permitd get, the history and errors, so callers should send a hash or an ID, not a secret",
			name)
	}
	return ""
}

// all yields the budgets of the semaphore and of its shares, with their names.
func (d *definition) all(yield func(string, budget) bool) {
	for _, budgets := range append(slices.Collect(maps.Values(d.ShareBudgets)), d.Budgets) {
		for name, b := range budgets {
			if !yield(name, b) {
				return
			}
		}
	}
}

// costs returns the names that the budgets count, sorted.
func (d *definition) costs() (costs []string) {
	for name, b := range d.all {
		costs = append(costs, cmp.Or(b.Counts, name))
	}
	slices.Sort(costs)
	return slices.Compact(costs)
}

// Names of budgets that count requests, and of quotas that are named for their period. Callers send a cost for neither.
var (
	ofRequests = regexp.MustCompile(`(?i)request|call|^rp[smhd]$`)
	ofPeriod   = regexp.MustCompile(`(?i)hour|day|daily|month|quota`)
)

// costMeantBy returns the cost that a quota without counts was probably meant to count, or "".
func (d *definition) costMeantBy(quota string, costs []string) string {
	rates := map[string]bool{}
	for name, b := range d.all {
		if b.Counts == quota || (name == quota && (b.Quota == 0 || ofRequests.MatchString(name))) {
			return ""
		}
		rates[name] = rates[name] || b.Quota == 0
	}
	for _, cost := range costs {
		plausible := rates[cost] || ofPeriod.MatchString(quota)
		if plausible && !ofRequests.MatchString(cost) && !ofPeriod.MatchString(cost) {
			return cost
		}
	}
	return ""
}

// similar reports whether two names differ only in case, by one letter more, or by two neighbours that are swapped.
func similar(a, b string) bool {
	a, b = strings.ToLower(a), strings.ToLower(b)
	for i := 1; i < len(a) && len(a) == len(b); i++ {
		if unicode.IsLetter(rune(a[i])) && b == a[:i-1]+a[i:i+1]+a[i-1:i]+a[i+1:] {
			return true
		}
	}
	return a == b || lacksLetter(a, b) || lacksLetter(b, a)
}

// lacksLetter reports whether short is long without one of its letters.
func lacksLetter(short, long string) bool {
	for i, r := range long {
		if unicode.IsLetter(r) && short == long[:i]+long[i+utf8.RuneLen(r):] {
			return true
		}
	}
	return false
}

// Pattern returns a warning about the pattern of a template or a token, or "".
func Pattern(pattern string) string {
	if i := strings.IndexAny(pattern, `?[{^\|, `); i >= 0 {
		return fmt.Sprintf("the %q in %q stands for itself: this is one pattern, in which only * is special",
			pattern[i:i+1], pattern)
	}
	return ""
}

func spaces(name string) string {
	if name != strings.TrimSpace(name) {
		return fmt.Sprintf("the spaces around %q are part of the name", name)
	}
	return ""
}
