package semaphore

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/permitd/permitd/engine/internal/definition"
)

// This file deals with the names of costs that no budget counts. Such a name is no mistake in itself, because an
// operator may have removed its budget, or may add it later. So it usually gets only a warning.
//
// But a request with the cost token=800 would pay 1 of the budget tokens. So a name is treated as misspelt if it
// resembles a counted cost that the caller has left out. An acquire with such a name is refused. A release must free
// its permits, so there the name is corrected.

// checkCostNames refuses a request with a misspelt cost. A semaphore that only observes refuses nobody.
func checkCostNames(semaphores []*semaphore, cost map[string]int64) *Error {
	var misspelt, meant string
	for name := range cost {
		if isCounted(semaphores, name) || (meant != "" && name > misspelt) { // The error names the first by name.
			continue
		}
		for _, sem := range semaphores {
			if similar := sem.omittedCostLike(name, cost); similar != "" && !sem.def.ObserveOnly {
				misspelt, meant = name, similar
			}
		}
	}
	if meant == "" {
		return nil
	}
	return invalid("cost", "names %q, which no budget counts; did you mean %s?", misspelt, meant)
}

// withMeantNames returns used with an entry for each cost that it has misspelt. It does not change used.
func withMeantNames(semaphores []*semaphore, used map[string]int64) map[string]int64 {
	corrected := used
	for name, n := range used {
		if meant := meantCost(semaphores, used, name); meant != "" {
			corrected = maps.Clone(corrected)
			corrected[meant] = max(corrected[meant], n)
		}
	}
	return corrected
}

// meantCost returns the cost for which name, a key of given, is probably a typing error. It returns "" if there is
// none.
func meantCost(semaphores []*semaphore, given map[string]int64, name string) string {
	if isCounted(semaphores, name) {
		return ""
	}
	for _, sem := range semaphores {
		if meant := sem.omittedCostLike(name, given); meant != "" {
			return meant
		}
	}
	return ""
}

func isCounted(semaphores []*semaphore, cost string) bool {
	return slices.ContainsFunc(semaphores, func(sem *semaphore) bool {
		return slices.Contains(sem.costs(), cost) || (sem.hasAddedRates() && cost == rateBudget)
	})
}

// omittedCostLike returns a cost of sem that is missing from given, and that name probably stands for, or "". That is
// a Similar cost, or the one that the budget called name counts.
func (sem *semaphore) omittedCostLike(name string, given map[string]int64) string {
	budgetsCost := sem.def.LimitsOrNone().Budgets[name].Counts
	for _, counted := range sem.costs() {
		if _, isGiven := given[counted]; !isGiven && (counted == budgetsCost || Similar(name, counted)) {
			return counted
		}
	}
	return ""
}

// unknownCosts returns a warning for each name that no budget of the semaphores counts.
func unknownCosts(field string, semaphores []*semaphore, cost map[string]int64) (warnings []string) {
	var unknown []string
	for name := range cost {
		if !isCounted(semaphores, name) {
			unknown = append(unknown, name)
		}
	}
	if unknown == nil {
		return nil
	}
	slices.Sort(unknown)
	reason := knownCosts(semaphores)
	if len(semaphores) == 1 && semaphores[0].hasCallersRate() {
		reason += semaphores[0].declarationAdvice(unknown, cost)
	}
	for _, name := range unknown {
		outcome := "is ignored"
		if meant := meantCost(semaphores, cost, name); meant != "" && field == "used" {
			outcome = "counts as " + meant
		}
		warnings = append(warnings, fmt.Sprintf("%s %q %s: %s", field, name, outcome, reason))
	}
	return warnings
}

// tokensCost is, beside rateBudget, the only name of a cost that has a fixed meaning.
const tokensCost = "tokens"

// isAmbiguous reports whether a budget, such as one called daily, may be meant to count the cost requests. Without
// Counts it counts the cost with its own name, so it pays 1 for each call.
//
// Such a budget may count calls on purpose. If daily=100/day counted requests by default, a cost of 800 would be
// refused. So it keeps its meaning, and the caller and the operator get a warning.
func isAmbiguous(b *BudgetStatus) bool {
	return b.Budget.Counts == "" && b.Name != rateBudget && b.Name != tokensCost
}

// warnOfCounts adds the warning for an ambiguous budget of sem to r, and returns it.
func (sem *semaphore) warnOfCounts(r *Report, budget string) string {
	const format = "the budget %s of %s has no counts, so neither a cost in requests nor a caller's refill reaches it; " +
		"give it counts=requests, or counts=%[1]s if it should count calls by itself"
	warning := fmt.Sprintf(format, budget, sem.label())
	r.warn("%s", warning)
	return warning
}

// warnOfMissedWeight warns of each ambiguous budget of sem that pays 1, although the cost requests is a weight.
func (bs *budgets) warnOfMissedWeight(r *Report, sem *semaphore, tenant string, cost map[string]int64) {
	for b := range bs.bucketsOf(sem, tenant, false /* namesRate */) {
		if _, isNamed := cost[b.Name()]; isNamed || !isAmbiguous(new(b.Status(bs.now))) {
			continue
		}
		if warning := sem.warnOfCounts(r, b.Name()); bs.onWarning != nil {
			bs.onWarning(warning)
		}
	}
}

func (bs *budgets) reportWarningsTo(f func(string)) { bs.onWarning = f }

// noteUnfilled marks the report of a refill, which may be nil, if a rate of sem that counts requests, or may be
// meant to, is still not full.
func (sem *semaphore) noteUnfilled(r *Report) {
	if r == nil {
		return
	}
	for _, b := range r.Budgets {
		if isAmbiguous(&b) && b.Budget.Per > 0 && b.Refill > 0 {
			r.Partial = true
			sem.warnOfCounts(r, b.Name)
		} else if isRate(b.Name, b.Budget) && b.Refill > 0 {
			r.Partial = true
			r.warn("the refill has not filled the rate %s of %s", b.Name, sem.label())
		}
	}
}

// costs returns the names of the costs that the budgets of a semaphore and of its tenants count.
func (sem *semaphore) costs() []string {
	if sem.version != nil {
		return sem.version.Costs
	}
	if sem.ownCosts == nil {
		sem.ownCosts = definition.CostsOf(&sem.def)
	}
	return sem.ownCosts
}

// knownCosts returns the part of a warning that lists the costs which the semaphores count.
func knownCosts(semaphores []*semaphore) string {
	var labels []string
	known := map[string]bool{}
	for _, sem := range semaphores {
		labels = append(labels, sem.label())
		for _, cost := range sem.costs() {
			known[cost] = true
		}
		if sem.hasAddedRates() {
			known[rateBudget] = true
		}
	}
	if len(known) == 0 {
		return "there are no budgets in " + strings.Join(labels, ", ")
	}
	costs := slices.Sorted(maps.Keys(known))
	return fmt.Sprintf("the budgets of %s count %s", strings.Join(labels, ", "), strings.Join(costs, ", "))
}

// Similar reports whether one name looks like a typing error for the other, as Tokens, token and tokesn do for tokens.
// A different letter or digit does not count, because rpm and tpm, or gpt45 and gpt54, are different on purpose.
func Similar(a, b string) bool {
	a, b = strings.ToLower(a), strings.ToLower(b)
	return a == b || swapsLetter(a, b) || lacksLetter(a, b) || lacksLetter(b, a)
}

// swapsLetter reports whether b is a with one letter moved before its left neighbour.
func swapsLetter(a, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := 1; i < len(a); i++ {
		swapped := a[:i-1] + a[i:i+1] + a[i-1:i] + a[i+1:]
		if unicode.IsLetter(rune(a[i])) && swapped == b {
			return true
		}
	}
	return false
}

// lacksLetter reports whether short is long without a letter inside a word, or without the s of a plural. Any other
// first or last letter makes another word, as in vcpu, itpm and gpt4o_tokens.
func lacksLetter(short, long string) bool {
	for i, r := range long {
		before, after := long[:i], long[i+utf8.RuneLen(r):]
		previous, _ := utf8.DecodeLastRuneInString(before)
		next, _ := utf8.DecodeRuneInString(after)
		isInnerOrPlural := unicode.IsLetter(previous) && (unicode.IsLetter(next) || r == 's')
		if unicode.IsLetter(r) && isInnerOrPlural && short == before+after {
			return true
		}
	}
	return false
}
