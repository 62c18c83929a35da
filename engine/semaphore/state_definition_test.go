package semaphore

import (
	"testing"
	"time"
)

// failOnPutError returns a function that takes the results of Put or a similar call, and ends the test on its error.
func failOnPutError(t *testing.T) func(any, bool, error) {
	return func(_ any, _ bool, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
}

// The users ops and ci pause and edit semaphores. A pause keeps its author, time and reason until an edit gives a new
// reason or resumes. A scriptRunner (script_test.go) is a State with a clock and stored records.
func TestAPauseKeepsWhoMadeItAndWhy(t *testing.T) {
	t.Parallel()
	w, at := newScriptRunner(), time.UnixMilli(1000)
	check := failOnPutError(t)
	expectAfterFailover := func(name string, want Pause) {
		t.Helper()
		w.do(t, "new leader")
		if got := w.Preview(w.now, name).Definition.Pause; got != want {
			t.Errorf("%s: %+v, want %+v", name, got, want)
		}
	}
	paused := func(limit int, reason string) Definition {
		return Definition{Limit: limit, Paused: true, Pause: Pause{Reason: reason}}
	}

	check(w.Put(w.now, at, "db", paused(1, "repair"), Condition{}, "ops"))
	check(w.Put(w.now, at.Add(time.Hour), "db", paused(2, ""), Condition{}, "ci"))
	expectAfterFailover("db", Pause{Reason: "repair", By: "ops", At: 1000})
	check(w.Put(w.now, at, "db", paused(2, "audit"), Condition{}, "ci"))
	expectAfterFailover("db", Pause{Reason: "audit", By: "ci", At: 1000})
	check(w.Put(w.now, at, "db", Definition{Limit: 2}, Condition{}, "ci"))
	expectAfterFailover("db", Pause{})

	// Names inherit their template's pause, unless they were paused or resumed by name.
	check(w.PutTemplate(w.now, at, "db/*", paused(1, "all"), Condition{}, "ops"))
	check(w.SetPausedWith(w.now, at, "db/own", true /* paused */, "one", Condition{}, "ci"))
	check(w.SetPausedWith(w.now, at, "db/exempt", false /* paused */, "", Condition{}, "ci"))
	check(w.PutTemplate(w.now, at, "db/*", paused(2, ""), Condition{}, "ci"))
	expectAfterFailover("db/other", Pause{Reason: "all", By: "ops", At: 1000})
	expectAfterFailover("db/exempt", Pause{})
	check(w.PutTemplate(w.now, at, "db/*", Definition{Limit: 2}, Condition{}, "ops"))
	expectAfterFailover("db/own", Pause{Reason: "one", By: "ci", At: 1000})
	expectAfterFailover("db/other", Pause{})
}

// t/1 is exempt from a pause of its template. That pause ends, but the next leader finds the old record of t/1, and has
// lost the definition to which it refers. So the end of the exemption is all that its sweep changes. If the leader did
// not store that, a later leader could exempt t/1 from the template's next pause.
func TestASpentExemptionStaysEndedAfterAFailover(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "template t/* limit=1 paused", "resume t/1")
	exempt := w.records[semaphorePrefix+"t/1"]
	w.do(t, "template t/* limit=1")
	w.records[semaphorePrefix+"t/1"] = exempt
	w.lead(nextLeader(t, w.State, w.now, w.records))
	w.flush(t)

	w.do(t, "after 1s", "new leader")

	if exceptions := w.catalog.exceptions.Keys(); len(exceptions) > 0 {
		t.Errorf("the next leader has loaded the exceptions %q, want none", exceptions)
	}
}
