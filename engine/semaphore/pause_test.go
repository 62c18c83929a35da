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

func TestAPauseKeepsWhoMadeItAndWhy(t *testing.T) {
	t.Parallel()
	w, at := newScripted(), time.UnixMilli(1000)
	check := failOnPutError(t)
	expect := func(name string, want Pause) {
		t.Helper()
		w.do(t, "new leader")
		if got := w.Preview(w.now, name).Definition.Pause; got != want {
			t.Errorf("%s: %+v, want %+v", name, got, want)
		}
	}
	paused := func(limit int, reason string) Definition {
		return Definition{Limit: limit, Paused: true, Pause: Pause{Reason: reason}}
	}

	w.SetFormat(4)
	check(w.Put(w.now, at, "old", paused(1, "repair"), Condition{}, "ops"))
	expect("old", Pause{})

	w.SetFormat(5)
	check(w.Put(w.now, at, "db", paused(1, "repair"), Condition{}, "ops"))
	check(w.Put(w.now, at.Add(time.Hour), "db", paused(2, ""), Condition{}, "ci"))
	expect("db", Pause{Reason: "repair", By: "ops", At: 1000})
	check(w.Put(w.now, at, "db", paused(2, "audit"), Condition{}, "ci"))
	expect("db", Pause{Reason: "audit", By: "ci", At: 1000})
	check(w.Put(w.now, at, "db", Definition{Limit: 2}, Condition{}, "ci"))
	expect("db", Pause{})

	check(w.PutTemplate(w.now, at, "db/*", paused(1, "all"), Condition{}, "ops"))
	check(w.SetPausedWith(w.now, at, "db/own", true, "one", Condition{}, "ci"))
	check(w.SetPaused(w.now, at, "db/exempt", false, Condition{}, "ci"))
	check(w.PutTemplate(w.now, at, "db/*", paused(2, ""), Condition{}, "ci"))
	expect("db/other", Pause{Reason: "all", By: "ops", At: 1000})
	expect("db/exempt", Pause{})
	check(w.PutTemplate(w.now, at, "db/*", Definition{Limit: 2}, Condition{}, "ops"))
	expect("db/own", Pause{Reason: "one", By: "ci", At: 1000})
	expect("db/other", Pause{})
}
