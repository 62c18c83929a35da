package why

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/parse"
)

// say appends a sentence to the text of the step.
func (f *finding) say(format string, args ...any) {
	f.sentences = append(f.sentences, fmt.Sprintf(format, args...))
}

// wantsText writes "gpu", "2 permits of gpu" or "gpu=3 and licence".
func wantsText(wants []engine.Want) string {
	if len(wants) == 1 && wants[0].Weight > 1 {
		return fmt.Sprintf("%d permits of %s", wants[0].Weight, wants[0].Semaphore)
	}
	names := make([]string, len(wants))
	for i, want := range wants {
		names[i] = want.Semaphore
		if want.Weight > 1 {
			names[i] += fmt.Sprint("=", want.Weight)
		}
	}
	return listText(names)
}

// alternativesText writes "pixel", or "pixel or 2 permits of galaxy".
func alternativesText(wants []engine.Want) string {
	names := make([]string, len(wants))
	for i := range wants {
		names[i] = wantsText(wants[i : i+1])
	}
	return strings.Join(names, " or ")
}

// freeText writes "All 4 are free" or "1 of 4 is free", and names the semaphore if the request has several.
func (f *finding) freeText() string {
	free, limit := f.sem.Status.Available, f.sem.Definition.Limit
	of := ""
	if len(f.Permits) > 1 {
		of = " permits of " + f.Semaphore
	}
	switch {
	case limit == 1:
		return f.Semaphore + " is free"
	case limit == semaphore.LimitMax && f.sem.Definition.HasBudgets():
		return f.Semaphore + " has free permits"
	case free == limit:
		return fmt.Sprintf("All %d%s are free", limit, of)
	case free == 1:
		return fmt.Sprintf("1 of %d%s is free", limit, of)
	}
	return fmt.Sprintf("%d of %d%s are free", free, limit, of)
}

// holdersText writes "render-7, for 3h; 4m is usual" or "a for 3h, b for 1h, c for 5m and 7 more".
func (f *finding) holdersText(total int) string {
	format := "%s for %s"
	if total == 1 {
		format = "%s, for %s"
	}
	var parts []string
	for _, h := range f.Holders {
		parts = append(parts, fmt.Sprintf(format, h.Holder, durationText(time.Duration(h.AgeMS)*time.Millisecond)))
	}
	if total == pageSize { // A tenant's leases are not counted further.
		parts = append(parts, "many more")
	} else if total > len(parts) {
		parts = append(parts, fmt.Sprint(total-len(parts), " more"))
	}
	if usual := f.sem.Status.UsualHold; usual > 0 {
		return listText(parts) + "; " + durationText(usual) + " is usual"
	}
	return listText(parts)
}

// tenantName writes "The tenant acme" for share_by tenant.
func (f *finding) tenantName(tenant string) string {
	if tenant == "" {
		return "The group of requests without a " + f.sem.Definition.ShareBy
	}
	return "The " + f.sem.Definition.ShareBy + " " + tenant
}

// balanceText writes "has 40 left" or "is 17 in debt".
func balanceText(b semaphore.BudgetStatus) string {
	if b.Balance < 0 {
		return fmt.Sprintf("is %d in debt", -b.Balance)
	}
	return fmt.Sprintf("has %d left", b.Balance)
}

func (f *finding) sayBudget() {
	w := f.waiter
	b := f.waiter.Short
	cost, given := w.Cost[cmp.Or(b.Budget.Counts, b.Name)]
	if !given {
		cost = 1
	}
	budget := fmt.Sprintf("the budget %s of %s", b.Name, f.Semaphore)
	if w.OwnBudget {
		f.say("%s has its own budget %s.", f.tenantName(f.Tenant), b.Name)
		budget = "that"
	}
	refill := "refills enough in about " + durationText(w.Obstacle.For)
	if w.Obstacle.For >= semaphore.ForecastMax {
		refill = "refills too slowly to wait for"
	}
	f.say("It needs %d of %s, which %s and %s.", cost, budget, balanceText(b), refill)
	if w.StandsAside {
		f.say("Other tenants may spend the rest until then, and it goes before them afterwards.")
	}
	if w.AwaitsRefunds {
		f.say("Refunds of the present holders could pay it sooner, so other tenants wait until those have released.")
	}
	if w.Obstacle.Lost {
		f.say("The budget was emptied after a loss of data.")
	}
}

// sayFull says where the permits of a semaphore are. leases is how many count against its limit.
func (f *finding) sayFull(leases int) {
	d, st := &f.sem.Definition, &f.sem.Status
	inUse, cooling := st.Counted()
	if len(f.Holders) > 0 {
		f.say("%s (%d of %d) is held by %s.", f.Semaphore, inUse, d.Limit, f.holdersText(leases))
	}
	if st.OverCommitted > 0 {
		f.say("The limit was lowered, and nothing is granted until usage is below it.")
	}
	if cooling > 0 {
		f.say("%s released, but min_hold keeps each permit of %s taken for %s after its grant.",
			countText(cooling, "permit was", "permits were"), f.Semaphore, durationText(d.MinHold))
	}
	if disabled := d.Limit - d.EnabledSlots(); disabled > 0 {
		f.say("%s disabled.", countText(disabled, "slot is", "slots are"))
	}
}

func (f *finding) sayBackoff() {
	f.say("%s grants nothing for another %s, because a holder asked for a backoff when it released.",
		f.Semaphore, durationText(f.sem.Status.Backoff))
}

// sayRecovery says whether a semaphore waits for the end of a recovery pause, and whether it waits for a save.
func (f *finding) sayRecovery() {
	st := &f.sem.Status
	if st.RecoveryPause > 0 {
		f.say("%s grants nothing for another %s: the nodes may have lost data, and earlier leases must end first.",
			f.Semaphore, durationText(st.RecoveryPause))
	}
	if st.AwaitsSave {
		f.say("%s has a quota, and grants nothing until Redis has saved a snapshot.", f.Semaphore)
	}
}

// sayPause says whether a semaphore is paused, and whether it has no enabled slot. template is the pattern of the
// template from which it has its pause, or "".
func (f *finding) sayPause(template string) {
	d := &f.sem.Definition
	switch {
	case template != "":
		f.say("%s", pauseSentence(f.Semaphore+" follows the template "+template+", which", d.Pause))
	case d.Paused:
		f.say("%s", pauseSentence(f.Semaphore, d.Pause))
	}
	if d.EnabledSlots() == 0 {
		f.say("All slots of %s are disabled.", f.Semaphore)
	}
}

func pauseSentence(subject string, p semaphore.Pause) string {
	if p.At == 0 {
		return subject + " is paused; permitd events may show by whom."
	}
	text := fmt.Sprintf("%s was paused %s ago", subject, durationText(time.Since(time.UnixMilli(p.At))))
	if p.By != "" && p.By != auth.Everyone.Name {
		text += " by " + p.By
	}
	if p.Reason == "" {
		return text + ", without a reason."
	}
	return text + `: "` + p.Reason + `".`
}

// sayCycle ends a chain that has come back to the first of these steps. Unless a request names the lease that it is
// nested in, the server cannot tell whether its program goes on working while it waits.
func (f *finding) sayCycle(cycle []*finding) {
	var names []string
	leases := 0
	guessed := false
	for _, step := range cycle {
		if step.blockingLease != nil {
			leases++
			guessed = guessed || step.next.NestedIn == ""
		}
		if !slices.Contains(names, step.Holder) {
			names = append(names, step.Holder)
		}
	}
	verdict := "This is a deadlock"
	if guessed {
		verdict = "If their acquires are nested, this is a deadlock"
	}
	const crosswise = "So %s wait for each other. %s: ask for all semaphores in one request."
	switch {
	case len(names) > 1:
		f.say(crosswise, listText(names), verdict)
	case leases > 1:
		f.say(crosswise, "jobs with the name "+names[0], verdict)
	default:
		f.say("So %s waits for permits that it holds itself. %s.",
			names[0], strings.Replace(verdict, "their", "its", 1))
	}
}

// namesOf writes "7 names of deploy/*: a, b, c, d, e and 2 more".
func namesOf(pattern string, names []string) string {
	shown := names
	if len(names) > namesMax {
		shown = append(names[:namesMax:namesMax], fmt.Sprint(len(names)-namesMax, " more"))
	}
	return fmt.Sprintf("%s of %s: %s", countText(len(names), "name", "names"), pattern, listText(shown))
}

// listText writes "a, b and c".
func listText(parts []string) string {
	if last := len(parts) - 1; last > 0 {
		return strings.Join(parts[:last], ", ") + " and " + parts[last]
	}
	return strings.Join(parts, "")
}

// countText writes "1 permit" or "2 permits".
func countText(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprint(n, " ", many)
}

// durationText writes a duration no more exactly than an operator needs it: 250ms, 45s, 4m12s, 20m, 3h5m, 2d4h.
func durationText(d time.Duration) string {
	switch {
	case d >= 48*time.Hour:
		return parse.FormatAge(d)
	case d >= 10*time.Minute:
		return parse.FormatDuration(d.Truncate(time.Minute))
	case d >= time.Second:
		return parse.FormatDuration(d.Truncate(time.Second))
	}
	return fmt.Sprintf("%dms", max(0, d.Milliseconds()))
}
