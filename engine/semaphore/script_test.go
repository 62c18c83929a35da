package semaphore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

// The scripts in testdata show the rules at work. Each line under "do" is a call. Behind the dashes is what the calls answer,
// and what is told to whom. Run with -rewrite to write that anew.
//
//	after 5s                                  time passes
//	put db limit=2 min_hold=1s if_rev=1       declares it; with observe, it only observes
//	a: acquire db=2 gpu wait=10s key=k by=anna   a request with the ID a
//	release a keep=1 attach=1 of=db           likewise leave, renew, attach, break
//	cancel a keep · away a · delete db break · rest 5s · new leader · gather on · drain
//	a: acquire db call=x#2 · attach a call=x#3 · cancel x call key=k   attempts of the call x, and its cancel
//	status db · leases · leases db older=5s fences · line db · why db
//	template db/* limit=1 rate=5/1s · untemplate db/* · pause db/1 · resume db/1 · revoke a · format 2 · data lost
//	a: consume db cost=5 · put db quota=9/day zone=UTC · refill db · refill db/* · clock 2026-03-08T08:00:00Z
//	promote a · topup db budget=quota amount=5 tenant=acme key=k
//	release a unfinished used=5 backoff=1s
func TestScripts(t *testing.T) {
	t.Parallel()
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		w := newScripted()
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			return w.do(t, strings.Split(d.Input, "\n")...)
		})
	})
}

// scripted is a state that a script talks to.
type scripted struct {
	*State
	records map[string]string
	now     time.Duration
	out     strings.Builder
}

func newScripted() *scripted {
	return &scripted{State: New(3), records: map[string]string{}, now: time.Minute}
}

// do runs calls and returns what they print.
func (w *scripted) do(t *testing.T, calls ...string) string {
	w.out.Reset()
	for _, call := range calls {
		w.run(t, call)
	}
	return w.out.String()
}

func (w *scripted) print(format string, args ...any) { fmt.Fprintf(&w.out, format+"\n", args...) }

// options are the words name=value of a line.
type options map[string]string

func (o options) duration(name string) time.Duration {
	if o[name] == "never" {
		return Never
	}
	d, _ := time.ParseDuration(o[name])
	return d
}

func (o options) int(name string) int {
	n, _ := strconv.Atoi(o[name])
	return n
}

func (o options) holder() Holder { return Holder{Principal: o["by"], Realm: o["realm"]} }

func (o options) call() Call {
	id, attempt, _ := strings.Cut(o["call"], "#")
	return Call{id, uint32(options{"": attempt}.int(""))}
}

// tokens reads an amount of the budget that rate= defines.
func (o options) tokens(name string) map[string]int64 {
	if o[name] == "" {
		return nil
	}
	return map[string]int64{"tokens": int64(o.int(name))}
}

func (o options) limits() *Limits {
	comma := func(r rune) bool { return r == ',' }
	l := &Limits{Slots: strings.FieldsFunc(o["slots"], comma), DisabledSlots: strings.FieldsFunc(o["disabled"], comma), Budgets: map[string]Budget{}}
	for option, name := range map[string]string{"rate": "tokens", "requests": "requests"} {
		if amount, per, ok := strings.Cut(o[option], "/"); ok {
			rate := options{"amount": amount, "per": per}
			l.Budgets[name] = Budget{Amount: int64(rate.int("amount")), Per: rate.duration("per"), Burst: int64(o.int("burst")), DebtMax: int64(o.int("debt_max"))}
		}
	}
	if amount, per, ok := strings.Cut(o["quota"], "/"); ok {
		l.Budgets["quota"] = Budget{Amount: int64(options{"": amount}.int("")), Window: per, Zone: o["zone"], Counts: "tokens"}
	}
	if o["monthly"] != "" {
		l.Budgets["monthly"] = Budget{Amount: int64(o.int("monthly")), Window: "month", Counts: "tokens"}
	}
	l.ShareBudgets = map[string]map[string]Budget{}
	if o["share_quota"] != "" {
		l.ShareBudgets["*"] = options{"quota": o["share_quota"]}.limits().Budgets
	}
	for option, share := range map[string]string{"share_rate": "*", "acme_rate": "acme"} {
		if o[option] != "" {
			l.ShareBudgets[share] = options{"rate": o[option]}.limits().Budgets
		}
	}
	if o["acme"] != "" {
		l.ShareOverrides = map[string]int{"acme": o.int("acme")}
	}
	return l
}

func (w *scripted) run(t *testing.T, line string) {
	words := strings.Fields(line)
	id := ""
	if before, ok := strings.CutSuffix(words[0], ":"); ok {
		id, words = before, words[1:]
	}
	verb, o, first := words[0], options{}, ""
	for i, word := range words[1:] {
		name, value, _ := strings.Cut(word, "=")
		o[name] = value
		if i == 0 {
			first = word
		}
	}
	ref := Ref{ID: first, Attach: o.int("attach"), Semaphore: o["of"], Call: o.call()}
	_, breaking := o["break"]
	_, keep := o["keep"]

	var err error
	switch verb {
	case "after":
		d, _ := time.ParseDuration(first)
		for end := w.now + d; w.now < end; { // as the leader's loop does
			w.now = min(end, max(w.now, w.Next()))
			w.Expire(w.now)
		}
	case "rest":
		d, _ := time.ParseDuration(first)
		w.Rest(w.now + d)
	case "new":
		w.take(t)
		w.State = nextLeader(t, w.State, w.now, w.records)
	case "gather":
		w.Gather(first == "on")
	case "drain":
		w.Drain()
	case "format":
		w.SetFormat(int(first[0] - '0'))
		w.semaphores.Scan(func(_ string, sem *semaphore) bool { // only a script changes the format under a leader
			w.markSemaphoreDirty(sem)
			return true
		})
	case "data":
		w.EmptyBudgets()
	case "put", "template":
		err = w.put(verb, first, o)
	case "pause", "resume":
		var ok bool
		if _, ok, err = w.SetPaused(w.now, time.Time{}, first, verb == "pause", Condition{}, ""); !ok && err == nil {
			w.print("left to put")
		}
	case "untemplate":
		err = w.DeleteTemplate(w.now, first, Condition{})
	case "revoke":
		_, err = w.Revoke(w.now, "", first, o["reason"])
	case "promote":
		_, _, err = w.Promote(w.now, o["of"], first)
	case "topup":
		var r ToppedUp
		r, err = w.TopUp(w.now, first, TopUp{Budget: o["budget"], Share: o["tenant"], Amount: int64(o.int("amount")), Key: o["key"]})
		if err == nil {
			w.print("added %d, %d of %d left", r.Added, r.Status.Balance, r.Status.Capacity())
			for _, warning := range r.Warnings {
				w.print("warning: %s", warning)
			}
		}
	case "why":
		sem, _ := w.Semaphore(w.now, first)
		text, _ := json.Marshal(sem.Status.Obstacle)
		w.print("%s%s", text, map[bool]string{true: ", held unusually long"}[sem.Status.HeldLong])
	case "clock":
		var wall time.Time
		wall, err = time.Parse(time.RFC3339, first)
		w.SetTime(w.now, wall)
		if w.CalendarAhead(w.now) > 0 {
			w.print("windows are %v ahead", w.CalendarAhead(w.now))
		}
	case "refill":
		if which := (Refill{Budget: o["budget"], Share: o["tenant"], Common: o["only"] == "common"}); strings.Contains(first, "*") {
			_, err = w.RefillTemplate(w.now, first, which)
		} else {
			_, err = w.Refill(w.now, first, which)
		}
	case "acquire", "consume":
		o["verb"] = verb
		w.acquire(id, words[1:], o)
	case "release":
		var r Released
		_, unfinished := o["unfinished"]
		usage := Usage{Used: o.tokens("used"), Backoff: o.duration("backoff"), Unfinished: unfinished}
		if r, err = w.ReleaseWith(w.now, ref, o.int("keep"), usage); err == nil {
			w.print("released, %d held%s", r.Weight, map[bool]string{true: ", again"}[r.Again])
		}
	case "renew":
		var l Lease
		if l, err = w.Renew(w.now, ref, o.duration("ttl")); err == nil {
			w.print("renewed %s", w.lease(&l))
		}
	case "attach":
		var l Lease
		if l, err = w.Attach(w.now, ref); err == nil {
			w.print("attached %s", w.lease(&l))
		}
	case "break":
		var l LeaseInfo
		if l, err = w.Break(w.now, o["of"], first, o["reason"]); err == nil {
			w.print("broke %s, %v old", w.lease(&l.Lease), l.Age)
		}
	case "leave":
		w.Disconnected(w.now, ref, o.duration("grace"))
	case "cancel":
		if _, named := o["call"]; named {
			err = w.CancelCall(w.now, o.holder(), cmp.Or(o["key"], first), first)
		} else {
			w.Cancel(w.now, first, keep)
		}
	case "away":
		w.Away(w.now, first)
	case "delete":
		err = w.Delete(w.now, first, Condition{IfRev: int64(o.int("if_rev"))}, breaking)
	case "status":
		err = w.status(first)
	case "leases":
		list, _, _ := w.Leases(w.now, first, "", o.duration("older"), 0, 100)
		for _, l := range list {
			if _, fences := o["fences"]; fences {
				fmt.Fprintf(&w.out, "fence %d: ", l.Fence)
			}
			w.print("%s%s", w.lease(&l.Lease), map[bool]string{true: ", cooling"}[l.Cooling])
		}
	case "line":
		list, _ := w.Waiters(w.now, first, 100)
		for _, l := range list {
			w.print("%s for %v%s%s", l.ID, l.Waited, map[bool]string{true: ", away"}[l.Away], map[bool]string{true: ", promoted"}[l.Promoted])
		}
	default:
		t.Fatalf("unknown command %q", line)
	}
	if e, ok := errors.AsType[*Error](err); ok {
		w.print("%s: %s", e.Kind, e.Detail)
	} else if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	w.take(t)
}

func (w *scripted) put(verb, name string, o options) error {
	_, paused := o["paused"]
	_, absent := o["if_absent"]
	_, observe := o["observe"]
	d := Definition{
		Limit: o.int("limit"), TTL: o.duration("ttl"), TTLMax: o.duration("ttl_max"), MaxWaiters: o.int("max_waiters"), MinHold: o.duration("min_hold"),
		ShareBy: o["share_by"], ShareMax: o.int("share_max"), HoldMax: o.duration("hold_max"), ExpiresIn: o.duration("expires_in"), Paused: paused, Policy: Binding{Name: o["policy"]},
		Limits: o.limits(), ObserveOnly: observe,
	}
	if verb == "template" {
		_, _, err := w.PutTemplate(w.now, time.Time{}, name, d, Condition{IfRev: int64(o.int("if_rev"))}, "")
		return err
	}
	sem, created, err := w.Put(w.now, time.Time{}, name, d, Condition{IfRev: int64(o.int("if_rev")), IfAbsent: absent}, o["by"])
	if err == nil {
		w.print("revision %d%s", sem.Rev, map[bool]string{true: ", created"}[created])
	}
	return err
}

func (w *scripted) acquire(id string, words []string, o options) {
	known := []string{"wait", "ttl", "key", "by", "realm", "priority", "limit", "all_free", "arrival", "told", "weight", "supersede", "holders", "tenant", "cost", "call", "exclusive", "revocable"}
	_, revocable := o["revocable"]
	_, allFree := o["all_free"]
	_, exclusive := o["exclusive"]
	_, holders := o["holders"]
	a := Acquire{
		Supersede: o["supersede"], SupersedeHolders: holders, Attributes: map[string]string{"tenant": o["tenant"]},
		ID: id, Key: cmp.Or(o["key"], o.call().ID), Call: o.call(), AllFree: allFree, Wait: o.duration("wait"), TTL: o.duration("ttl"), Priority: o.int("priority"), Limit: o.int("limit"),
		Holder: o.holder(), Arrival: o.duration("arrival"), Told: cmp.Or(o.duration("told"), Never),
		Cost: o.tokens("cost"), Revocable: revocable, ExclusiveKey: exclusive, Consume: o["verb"] == "consume",
	}
	for _, word := range words {
		name, permits, some := strings.Cut(word, "=")
		if slices.Contains(known, name) {
			continue
		}
		want := Want{Semaphore: name, Permits: 1, Weight: o.int("weight")}
		if some {
			want.Permits, _ = strconv.Atoi(permits)
		}
		if allFree {
			want.Permits = 0
		}
		a.Wants = append(a.Wants, want)
	}
	a.Weighed = o["weight"] != ""
	if w.Acquire(w.now, a) {
		w.print("ask the policy")
	}
}

func (w *scripted) status(name string) error {
	sem, err := w.Semaphore(w.now, name)
	if err != nil {
		return err
	}
	if _, added := w.semaphores.Get(name); !added {
		w.print("not in memory")
	}
	s := sem.Status
	w.print("%d in use, %d cooling, %d available, %d over, %d wait%s", s.InUse, s.Cooling, s.Available, s.OverCommitted, s.Waiting, rests(s.Resting))
	if s.NextEnd > 0 {
		w.print("next end in %v", s.NextEnd)
	}
	if d := s.Detail; d != nil {
		for _, b := range d.Budgets {
			w.print("%d %s%s", b.Balance, b.Name, raised(b))
		}
		for _, sh := range d.Shares {
			w.print("{Name:%s Permits:%d Waiting:%d Max:%d}", sh.Name, sh.Permits, sh.Waiting, sh.Max)
			for _, b := range cmp.Or(sh.Budgets, &Report{}).Budgets {
				w.print("  %d %s%s", b.Balance, b.Name, raised(b))
			}
		}
		for _, slot := range d.Slots {
			w.print("%+v", slot)
		}
	}
	if o := s.Observed; o != nil {
		w.print("observed %+v", *o)
	}
	if s.Stalled {
		w.print("stalled")
	}
	return nil
}

func raised(b BudgetStatus) string {
	if b.TopUp == 0 {
		return ""
	}
	return fmt.Sprint(", raised by ", b.TopUp)
}

func rests(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return fmt.Sprint(", no grants for ", d)
}

func (w *scripted) lease(l *Lease) string {
	text := l.ID
	for _, p := range l.Permits {
		text += fmt.Sprintf(" %s[%s]%s", p.Semaphore, p.Slots, strings.Join(p.SlotNames, ","))
	}
	if l.End == Never {
		text += " until released"
	} else {
		text += fmt.Sprintf(" for %v", l.End-w.now)
	}
	if l.Attach > 1 {
		text += fmt.Sprintf(", attached %d times", l.Attach)
	}
	if l.Final {
		text += ", final"
	}
	return text + overLimit(l)
}

func overLimit(l *Lease) string { return map[bool]string{true: ", over the limit"}[l.OverLimit] }

// take prints what is told, keeps the records, and audits the state.
func (w *scripted) take(t *testing.T) {
	for _, e := range takeAudited(t, w.State, w.records) {
		switch {
		case e.Withheld:
			w.print("%s < withheld, ask again%s", e.ID, map[bool]string{true: " with a new ID"}[e.Refused != nil])
		case e.Waiting != nil:
			w.print("%s < %d ahead%s%s", e.ID, e.Waiting.Ahead, map[bool]string{true: ", paused"}[e.Waiting.Paused], rests(e.Waiting.Resting))
		case e.Granted != nil && e.Granted.End == Never && e.Granted.TTL != Never:
			left := ""
			for _, b := range cmp.Or(e.Granted.Report, &Report{}).Budgets {
				left += fmt.Sprintf(", %d %s left", b.Balance, b.Name)
			}
			if e.Prepaid > 0 {
				left += ", paid in advance"
			}
			w.print("%s < consumed%s%s", e.ID, map[bool]string{true: " before"}[e.Granted.Replayed], left+overLimit(e.Granted))
		case e.Granted != nil:
			w.print("%s < granted %s", e.ID, w.lease(e.Granted))
		case e.Refused != nil:
			r := e.Refused
			w.print("%s < refused by %s: %d of %d in use, %d wait, %d ahead, retry after %v", e.ID, r.Semaphore, r.InUse, r.Limit, r.Waiting, r.Ahead, r.RetryAfter)
		case e.Revoked != nil:
			w.print("revoked %s: %s", w.lease(e.Revoked), e.Revoked.RevokeReason)
		case e.Failed != nil:
			w.print("%s < %s: %s", e.ID, e.Failed.Kind, e.Failed.Detail)
		default:
			w.print("%s ended: %s %s", e.Ended.Lease.ID, e.Ended.Why, e.Ended.Reason)
		}
	}
}
