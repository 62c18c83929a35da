package lint

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file finds budgets that count a cost which no caller sends. Such a budget is charged 1 for each request, so a
// quota of a million tokens would allow a million requests. Each finding says how to state that the name is meant.

func (d *definition) checkCosts(w *warnings) {
	costs := d.costs()
	for i, cost := range costs {
		for _, other := range costs[i+1:] {
			// A budget that counts itself does not excuse a misspelt counts of another.
			isMeant := d.hasBudget(cost) && d.hasBudget(other) && (d.countsItself(cost) || d.countsItself(other))
			if semaphore.Similar(cost, other) && !isMeant {
				w.add(d.similarCosts(cost, other), "budgets")
			}
		}
	}
	for _, name := range costs {
		if cost := d.costMeantBy(name, costs); cost != "" {
			const text = "the quota %s is charged 1 for each request, whatever it costs in %s; " +
				"set counts to %[2]s, or to requests if it should count calls"
			w.add(fmt.Sprintf(text, name, cost), "budgets", name)
		}
	}
}

// similarCosts returns the finding about two costs whose names differ only by what may be a typing error.
func (d *definition) similarCosts(a, b string) string {
	text := fmt.Sprintf("%s and %s are two different costs; is one misspelt?", min(a, b), max(a, b))
	if d.hasBudget(a) && d.hasBudget(b) {
		return text + " If not, set counts of one of those budgets to its own name"
	}
	return text + " If not, name a budget after each, and set counts of one to its own name"
}

// NewMisspeltCounts returns a finding if the definition after has a new value of counts that names no budget and
// resembles another cost. Otherwise it returns "". The definitions have the server's type or the client's.
func NewMisspeltCounts(before, after any) string {
	old, d := toDefinition(before), toDefinition(after)
	costs := d.costs()
	for _, cost := range costs {
		if d.hasBudget(cost) || slices.Contains(old.costs(), cost) {
			continue
		}
		for _, other := range costs {
			if other != cost && semaphore.Similar(cost, other) {
				return d.similarCosts(cost, other)
			}
		}
	}
	return ""
}

// NewCostMistake returns a finding about costs that holds for the definition after, but not for before. It returns ""
// if there is none. So a definition that is stored with a mistake can still be edited.
func NewCostMistake(before, after any) string {
	old, d := toDefinition(before), toDefinition(after)
	var known, found warnings
	old.checkCosts(&known)
	d.checkCosts(&found)
	for _, w := range found {
		if !slices.ContainsFunc(known, func(k Warning) bool { return k.Text == w.Text }) {
			return w.Text
		}
	}
	return ""
}

func (d *definition) hasBudget(name string) bool {
	for other := range d.all {
		if other == name {
			return true
		}
	}
	return false
}

// countsItself reports whether a budget has its own name in counts, which shows that the name is meant.
func (d *definition) countsItself(name string) bool {
	for other, b := range d.all {
		if other == name && b.Counts == name {
			return true
		}
	}
	return false
}

// Costs returns the sorted names that the budgets of a definition count, in the server's type or the client's.
func Costs(value any) []string {
	d := toDefinition(value)
	return d.costs()
}

// costs returns the names that the budgets count, sorted.
func (d *definition) costs() (costs []string) {
	for name, b := range d.all {
		costs = append(costs, cmp.Or(b.Counts, name))
	}
	slices.Sort(costs)
	return slices.Compact(costs)
}

var (
	// ofRequests matches the names of budgets that count requests, such as calls or rpm.
	ofRequests = regexp.MustCompile(`(?i)request|call|^rp[smhd]$`)
	// ofPeriod matches the names of quotas that do not say what they count, such as daily.
	ofPeriod = regexp.MustCompile(`(?i)hour|day|daily|month|quota`)
)

// costMeantBy returns the cost that a quota without counts was probably meant to count, or "".
//
// Say a definition has the rate tokens and the quota daily. Callers send a cost for tokens and none for daily, so daily
// counts requests. Its author probably wanted tokens a day. The guess needs another cost that callers do send, which is
// one whose name suggests neither requests nor a period. It also needs one of two signs:
//
//   - That cost has a rate, and a quota beside a rate usually caps the same thing.
//   - The quota is named for its period, as is monthly beside the quota tokens.
func (d *definition) costMeantBy(quota string, costs []string) string {
	if d.countsOnPurpose(quota) {
		return ""
	}
	for _, cost := range costs {
		sentByCallers := !ofRequests.MatchString(cost) && !ofPeriod.MatchString(cost)
		if sentByCallers && (d.hasRate(cost) || ofPeriod.MatchString(quota)) {
			return cost
		}
	}
	return ""
}

// countsOnPurpose reports whether one of the definition's costs is plainly meant: a budget names it in counts, it has a
// rate, or its name says that it counts requests.
func (d *definition) countsOnPurpose(cost string) bool {
	for _, b := range d.all {
		if b.Counts == cost {
			return true
		}
	}
	return d.hasRate(cost) || ofRequests.MatchString(cost)
}

// hasRate reports whether the semaphore or a tenant has a rate of this name.
func (d *definition) hasRate(name string) bool {
	for other, b := range d.all {
		if other == name && b.Quota == 0 {
			return true
		}
	}
	return false
}
