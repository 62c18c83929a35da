package semaphore

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/definition"
	"github.com/permitd/permitd/engine/shellword"
)

// A rate that a request names counts only the cost "requests". So with the rate 1000/h, a call with the cost tokens=500
// or a consume of 500 permits would pay 1. This file refuses such a request.
//
// But the request may be right. Say the template llm/* has the budget tokens, and a program names the cost tokens=500
// and a rate of its own. If an operator removes that budget, the program must keep working. So the state remembers
// what former definitions accepted.
//
// Invariant: if a request passes checkAmounts, it still does after any change of an operator's definitions.

// An amount is the name of a cost, or one of these.
const (
	permitsAmount = ""
	anyAmount     = "*"
)

// checkAmounts refuses a request whose own rate applies at sem, and which names an amount that nothing counts.
func (cat *catalog) checkAmounts(sem *semaphore, a *Acquire) *Error {
	if a.Rate == nil || (sem.origin != originCallers && acceptsAnyAmount(&sem.def)) {
		return nil
	}
	if sem.ignoresAll(a.Cost) {
		names := slices.Sorted(maps.Keys(a.Cost))
		if !slices.ContainsFunc(names, func(name string) bool { return cat.acceptsAmount(sem, name) }) {
			advice := ""
			if sem.hasCallersRate() {
				advice = sem.declarationAdvice(names, a.Cost)
			}
			return invalid("cost", "names %q, but the rate counts only %s; give the amount as the cost %[2]s%s",
				names[0], rateBudget, advice)
		}
	}
	permits := a.Wants[0].Permits
	if a.Consume && permits > 1 && !isLimit(a.Limit) && sem.named.Limit == 0 && !cat.acceptsAmount(sem, permitsAmount) {
		return invalid("permits", "are not charged to a rate; leave them out, and give the cost %s=%d", rateBudget, permits)
	}
	return nil
}

// declarationAdvice returns the command that makes sem, which has a rate from callers, also count these costs. It
// returns "" if they cannot be the names of budgets. The command makes a template, because permitd create fails while
// the name exists, and permitd edit fails once the name is forgotten.
func (sem *semaphore) declarationAdvice(names []string, cost map[string]int64) string {
	rate := sem.def.Limits.Budgets[rateBudget]
	args := []string{"--rate", ratesText(sem.named.Rates)}
	if len(sem.def.Limits.Budgets) > 1 {
		args[1] = shellword.Quote(args[1]) // A shell would split the list at its semicolons.
	}
	if sem.def.Limit < LimitMax {
		args = append(args, "--limit", strconv.Itoa(sem.def.Limit))
	}
	budgets := maps.Clone(sem.def.Limits.Budgets)
	for _, name := range names {
		b := rate
		for b.Capacity() < cost[name] { // The rate was not meant for this cost, and would refuse it.
			b = Budget{Amount: 1000 * b.Capacity(), Per: b.Per}
		}
		budgets[name] = b
		args = append(args, "--budget", name+"="+rateText(b))
	}
	if budget.Validate("cost", budgets) != nil {
		return ""
	}
	return fmt.Sprintf("; to count other costs, declare budgets with your own amounts, as in `permitd template put NAME %s`",
		strings.Join(args, " "))
}

// ignoresAll reports whether neither sem nor a request's rate counts any of these costs. It is false if all are 0,
// since ignoring them lifts no limit. The proxy names such costs by itself, for a call that uses no tokens.
func (sem *semaphore) ignoresAll(cost map[string]int64) (ignores bool) {
	for name, amount := range cost {
		if name == rateBudget || slices.Contains(sem.costs(), name) {
			return false
		}
		ignores = ignores || amount > 0
	}
	return ignores
}

// acceptsAmount reports whether an operator's definition for the name of sem accepts an amount, or may have done so.
// That includes the templates that another definition hides, and any definition that may have been lost lately.
func (cat *catalog) acceptsAmount(sem *semaphore, amount string) bool {
	if sem.origin != originCallers && accepts(&sem.def, amount) {
		return true
	}
	templateAccepts := func(t *Template) bool { return Matches(t.Pattern, sem.name) && accepts(&t.Definition, amount) }
	return cat.budgets.recentLoss() != 0 || cat.now < cat.formerAmounts.AnyUntil ||
		cat.formerAmounts.has(sem.name, amount) || slices.ContainsFunc(cat.templates.list, templateAccepts)
}

// acceptsAnyAmount reports whether d overrides the rate of a request, or has a policy that may read any amount. A trial
// accepts any amount too, since it refuses nobody.
func acceptsAnyAmount(d *Definition) bool {
	return !takesRates(d) || d.Policy.Name != "" || d.Shadow.Name != ""
}

// acceptedAmounts returns the amounts that a request with a rate may name under the operator's definition d.
func acceptedAmounts(d *Definition) []string {
	if acceptsAnyAmount(d) {
		return []string{anyAmount}
	}
	amounts := definition.CostsOf(d)
	if isLimit(d.Limit) || d.MinHold > 0 || d.TenantMax > 0 || len(d.LimitsOrNone().TenantOverrides) > 0 {
		amounts = append(amounts, permitsAmount)
	}
	return amounts
}

func accepts(d *Definition, amount string) bool {
	amounts := acceptedAmounts(d)
	return slices.Contains(amounts, amount) || slices.Contains(amounts, anyAmount)
}

// formerAmountsMax is the length from which formerAmounts.List, which is stored as one record, widens its entries. It
// holds at most twice as many.
const formerAmountsMax = 200

// formerAmounts has the amounts that operators' definitions accepted before they were changed or removed.
type formerAmounts struct {
	List []formerAmount `json:"l,omitempty"`
	// AnyUntil is the end of the hour after a loss of data, if RefillNewNames has cleared the time of that loss.
	AnyUntil time.Duration `json:"u,omitempty"`
	// Narrow says that no entry was widened to the pattern *. Release 0.23 did that when List was full.
	Narrow bool `json:"n,omitempty"`
}

type formerAmount struct {
	// Pattern is the name of a semaphore, or the pattern of a template.
	Pattern string `json:"p"`
	Amount  string `json:"a"`
}

func (f *formerAmounts) has(name, amount string) bool {
	return slices.ContainsFunc(f.List, func(former formerAmount) bool {
		return (former.Amount == amount || former.Amount == anyAmount) && Matches(former.Pattern, name)
	})
}

// add enters an amount. If the list is full, it widens the entry with the most similar pattern instead. So api/anna
// and api/bob become api/*, with any amount if theirs differ. No entry becomes *, which would exempt every name.
//
// Widening beats dropping, because a wrong refusal stops a program, while a wrong exemption still gives a warning. A
// name that has no prefix in common with any entry gets its own, and only beyond twice formerAmountsMax is the oldest
// entry dropped.
func (f *formerAmounts) add(pattern, amount string) {
	nearest, longest := 0, ""
	for i, former := range f.List {
		if prefix := strings.TrimRight(commonPrefix(former.Pattern, pattern), "*"); len(prefix) > len(longest) {
			nearest, longest = i, prefix
		}
	}
	if len(f.List) < formerAmountsMax || longest == "" {
		f.List = append(f.List, formerAmount{pattern, amount})
		f.List = f.List[max(0, len(f.List)-2*formerAmountsMax):]
		return
	}
	if f.List[nearest].Amount != amount {
		amount = anyAmount
	}
	f.List[nearest] = formerAmount{longest + "*", amount}
}

func commonPrefix(a, b string) string {
	for i, r := range a {
		if !strings.HasPrefix(b[i:], string(r)) {
			return a[:i]
		}
	}
	return a
}

// retireAmounts remembers what the operator's definition old accepted for a name or a pattern, and what its
// replacement does not accept. replacement is nil if old is removed.
func (cat *catalog) retireAmounts(pattern string, old, replacement *Definition) {
	for _, amount := range acceptedAmounts(old) {
		if (replacement == nil || !accepts(replacement, amount)) && !cat.formerAmounts.has(pattern, amount) {
			cat.formerAmounts.add(pattern, amount)
			cat.storeFormerAmounts()
		}
	}
}

// acceptAnyAmountUntil makes checkAmounts accept every amount until end, because definitions may have been lost.
func (cat *catalog) acceptAnyAmountUntil(end time.Duration) {
	cat.formerAmounts.AnyUntil = end
	cat.storeFormerAmounts()
}

func (cat *catalog) storeFormerAmounts() {
	cat.formerAmounts.Narrow = true
	cat.changes.set(formerAmountsKey, cat.changes.encoder.Encode(&cat.formerAmounts))
}

func (cat *catalog) restoreFormerAmounts(record string) (err error) {
	if record != "" {
		cat.formerAmounts, err = decode[formerAmounts](record)
	}
	if f := &cat.formerAmounts; !f.Narrow && len(f.List) >= formerAmountsMax {
		f.List = slices.DeleteFunc(f.List, func(former formerAmount) bool { return former.Pattern == "*" })
	}
	return err
}
