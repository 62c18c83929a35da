package semaphore

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// An exception is a semaphore that a change of its template may not reach, because it is declared, or was paused or
// resumed by name. A scriptRunner (script_test.go) is a State with a clock and stored records.

// auditExceptions returns an error if the index of exceptions lacks one of these semaphores, or has one too many.
// It checks the index of bindings in the same way.
func auditExceptions(s *State, semaphores []*semaphore) error {
	for _, sem := range semaphores {
		_, indexed := s.catalog.exceptions.Get(sem.name)
		if want := sem.origin == originDeclared || sem.overridesPause; indexed != want {
			return fmt.Errorf("%s is in the index of exceptions: got %t, want %t", sem.name, indexed, want)
		}
		if _, indexed := s.catalog.bound.Get(sem.name); indexed != sem.hasOwnBinding() {
			return fmt.Errorf("%s is in the index of bindings: got %t, want %t", sem.name, indexed, !indexed)
		}
	}
	for _, sem := range append(s.catalog.exceptions.Values(), s.catalog.bound.Values()...) {
		if present, _ := s.catalog.semaphores.Get(sem.name); present != sem {
			return fmt.Errorf("an index has %s, which is gone", sem.name)
		}
	}
	return nil
}

// t/a and t/d are declared, and t/b is paused. t/c is paused and then resumed, so it follows its template again.
func TestExceptionsAreListedInPagesAfterAFailover(t *testing.T) {
	t.Parallel()
	w, at := newScriptRunner(), time.UnixMilli(1000)
	check := failOnPutError(t)
	check(w.PutTemplate(w.now, at, "t/*", Definition{Limit: 1}, Condition{}, "ops"))
	for _, name := range []string{"a", "t/a", "t/d", "z"} {
		check(w.Put(w.now, at, name, Definition{Limit: 1}, Condition{}, "ops"))
	}
	check(w.SetPausedWith(w.now, at, "t/b", true /* paused */, "", Condition{}, "ops"))
	check(w.SetPausedWith(w.now, at, "t/c", true /* paused */, "", Condition{}, "ops"))
	check(w.SetPausedWith(w.now, at, "t/c", false /* paused */, "", Condition{}, "ops"))
	w.do(t, "new leader")

	first, moreAfterFirst := w.Exceptions(w.now, "t/", "", 2)
	second, moreAfterSecond := w.Exceptions(w.now, "t/", "t/b", 2)

	var got []string
	for _, sem := range slices.Concat(first, second) {
		got = append(got, sem.Name)
	}
	if want := []string{"t/a", "t/b", "t/d"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if !moreAfterFirst || moreAfterSecond {
		t.Errorf("got more %t and %t, want true and false", moreAfterFirst, moreAfterSecond)
	}
}

// t/a and t/c were edited during the trial of t/*. The trial of t/b is its own, and t/x1 has that of another template.
func TestEnforcingATemplateEndsAllTrialsThatWereCopiedFromIt(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "template t/* limit=1 observe", "template t/x* limit=1 observe")
	for name, trialOf := range map[string]string{"t/a": "t/*", "t/b": "", "t/c": "t/*", "t/x1": "t/x*"} {
		d := Definition{Limit: 2, ObserveOnly: true, TrialOf: trialOf}
		failOnPutError(t)(w.Put(w.now, time.Time{}, name, d, Condition{}, "ops"))
	}

	w.do(t, "new leader", "template t/* limit=1", "new leader")

	for name, want := range map[string]bool{"t/a": false, "t/b": true, "t/c": false, "t/x1": true} {
		if got := w.Preview(w.now, name).Definition.ObserveOnly; got != want {
			t.Errorf("%s only observes: got %t, want %t", name, got, want)
		}
	}
}
