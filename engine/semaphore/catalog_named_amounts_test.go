package semaphore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// refusesAmount consumes with a rate of its own, and reports whether that is refused as invalid. amounts lists the
// names of costs, or is "permits".
func refusesAmount(t *testing.T, w *scriptRunner, name, amounts string) bool {
	t.Helper()
	a := Acquire{
		ID: fmt.Sprint("amount ", w.now), Wants: []Want{{Semaphore: name, Permits: 1}}, Consume: true,
		Rate: &Budget{Amount: 1000, Per: time.Second}, Cost: map[string]int64{},
	}
	for amount := range strings.FieldsSeq(amounts) {
		if amount == "permits" {
			a.Wants[0].Permits = 2
		} else {
			a.Cost[amount] = 2
		}
	}
	w.now += time.Second
	if w.Acquire(w.now, a) {
		return false // Its policy may read any amount.
	}
	events := w.TakeEvents()
	failed := events[len(events)-1].Failed
	if failed != nil && !errors.Is(failed, ErrInvalid) {
		t.Fatalf("%s with %s: got %v", name, amounts, failed)
	}
	return failed != nil
}

func TestAnAmountThatNothingCountsIsRefused(t *testing.T) {
	t.Parallel()
	const tokens = "rate=1000/1s"
	for _, c := range []struct{ setup, accepted, refused string }{
		{"", "requests,requests tokens", "tokens,permits,permits requests"},
		{"put llm limit=9", "permits", "tokens"},
		{"template l* " + tokens, "tokens,tokens images", "images,permits"},
		{"template l* " + tokens + "; put llm limit=9", "tokens", "images"},
		{"put llm requests=9/1s", "tokens,permits", ""},
		{"put llm limit=9 observe", "tokens,permits", ""},
		{"put llm " + tokens + "; delete llm; new leader; after 48h", "tokens", "images,permits"},
		{"put llm limit=9 " + tokens + "; put llm limit=9; undeclare llm; after 48h", "tokens,permits", "images"},
		{"template l* " + tokens + "; untemplate l*; new leader", "tokens", "images,permits"},
		{"put other " + tokens + "; delete other", "", "tokens"},
		{"template l* limit=9 daily_requests=9 " + tokens + "; untemplate l*", "tokens,images tokens,permits", "images"},
		{"template l* " + tokens + "; template ll* limit=9; template llm* ttl=1m", "tokens,permits", "images"},
		{"after 1s; data lost; new leader; after 59m", "tokens,permits", ""},
		{"after 1s; data lost; after 1h", "", "tokens,permits"},
	} {
		t.Run(c.setup, func(t *testing.T) {
			t.Parallel()
			w := newScriptRunner()
			for _, line := range strings.FieldsFunc(c.setup, func(r rune) bool { return r == ';' }) {
				w.do(t, strings.TrimSpace(line))
			}
			for want, list := range map[bool]string{false: c.accepted, true: c.refused} {
				for amounts := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' }) {
					if got := refusesAmount(t, w, "llm", amounts); got != want {
						t.Errorf("%s: got refused %v, want %v", amounts, got, want)
					}
				}
			}
		})
	}
}

func TestARefillDoesNotShortenTheHourInWhichAnyAmountIsAccepted(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "after 1s", "data lost")
	w.RefillNewNames(w.now)
	w.do(t, "new leader", "after 59m")
	if refusesAmount(t, w, "llm", "tokens") {
		t.Error("the cost was refused within the hour")
	}
	w.do(t, "after 1m")
	if !refusesAmount(t, w, "llm", "tokens") {
		t.Error("the cost was accepted after the hour")
	}
}

func TestAFullListOfFormerAmountsForgetsNone(t *testing.T) {
	t.Parallel()
	var f formerAmounts
	f.add("llm", "tokens")
	for i := range 3 * formerAmountsMax {
		f.add(fmt.Sprint("api/", i), fmt.Sprint("cost", i))
	}
	for i := range 3 * formerAmountsMax {
		if !f.has(fmt.Sprint("api/", i), fmt.Sprint("cost", i)) {
			t.Errorf("api/%d is forgotten", i)
		}
	}
	if len(f.List) > formerAmountsMax || f.has("llm", "images") || f.has("sms", "tokens") {
		t.Errorf("got %v, want a bounded list in which only the names of api are widened", f.List)
	}
}

// Say CI declares and deletes a lock for each branch. That must not exempt the costs of all names.
func TestManyRemovedLimitsExemptNoCost(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	for i := range formerAmountsMax {
		w.do(t, fmt.Sprintf("put branch-%d limit=1", i), fmt.Sprintf("delete branch-%d", i))
	}
	w.do(t, "put db limit=1", "delete db")

	if !refusesAmount(t, w, "llm", "tokens") {
		t.Errorf("the cost was accepted because of %v", w.catalog.formerAmounts.List[0])
	}
}

// The model is the set of the requests that have been accepted once.
func TestSimulationOfAmountsUnderChangingDefinitions(t *testing.T) {
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		for range 10 {
			w := newScriptRunner()
			accepted := map[[2]string]bool{}
			for range 12 {
				name, pattern := pick(random, "llm/a", "llm/b"), pick(random, "llm/*", "l*", "llm/a*")
				fields := pick(random, "limit=9", "rate=1000/1s", "limit=9 rate=1000/1s", "requests=9/1s", "limit=9 observe")
				w.do(t, pick(random, "put "+name+" "+fields, "template "+pattern+" "+fields, "delete "+name,
					"undeclare "+name, "untemplate "+pattern, "new leader", "after 2h"))
				for _, name := range []string{"llm/a", "llm/b"} {
					for _, amount := range []string{"tokens", "images", "permits"} {
						refused := refusesAmount(t, w, name, amount)
						if refused && accepted[[2]string{name, amount}] {
							t.Fatalf("%s refuses %s, which it has accepted before", name, amount)
						}
						accepted[[2]string{name, amount}] = !refused
					}
				}
			}
		}
	})
}

// Deleted definitions fill the list of former amounts. A name that has nothing in common with them keeps its check.
func TestDeletionsDoNotEndTheCheckOfCosts(t *testing.T) {
	w := newWorkload(t)
	for i := range 3 * formerAmountsMax {
		name := fmt.Sprint("task/", i)
		if i >= formerAmountsMax { // Each of these begins with a letter of its own.
			name = string(rune(0x4e00 + i))
		}
		w.define(name, Definition{Limit: 1, Limits: &Limits{Budgets: rate(5, time.Second, 5)}})
		if err := w.state.Delete(w.now, name, Condition{}, false); err != nil {
			t.Fatal(err)
		}
	}
	w.failover()

	got := w.consumeAt("sms", "anna", 1000, func(a *Acquire) { a.Cost = tokens(500) })

	w.expectKind("a cost that nothing counts", got, ErrInvalid)
	if n := len(w.state.catalog.formerAmounts.List); n > 2*formerAmountsMax {
		t.Errorf("got %d former amounts, want at most %d", n, 2*formerAmountsMax)
	}
}

// Release 0.23 widened an entry of a full list to *. Any other such entry is from a deleted template *.
func TestOnlyAnEntryThatWasWidenedToAllNamesIsDropped(t *testing.T) {
	everything := []formerAmount{{"*", anyAmount}}
	full := append(slices.Repeat([]formerAmount{{"task/1", permitsAmount}}, formerAmountsMax-1), everything...)
	for _, c := range []struct {
		name   string
		stored formerAmounts
		want   *Error
	}{
		{"a full list of 0.23", formerAmounts{List: full}, ErrInvalid},
		{"a short list of 0.23", formerAmounts{List: everything}, nil},
		{"a full list of a later release", formerAmounts{List: full, Narrow: true}, nil},
	} {
		w := newWorkload(t)
		w.records[formerAmountsKey] = w.state.changes.encoder.Encode(&c.stored)
		w.failover()

		w.expectKind(c.name, w.consumeAt("sms", "anna", 1000, func(a *Acquire) { a.Cost = tokens(500) }), c.want)
	}
}
