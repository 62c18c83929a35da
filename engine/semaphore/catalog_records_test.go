package semaphore

import (
	"errors"
	"testing"
	"time"
)

// A client has read revision 1 of a definition, which is then removed and created again. If the new definition began at
// revision 1 too, the client's conditional change would overwrite it. A new leader must also begin at 2.
func TestARevisionOfADeletedDefinitionNeverMatchesTheNextOne(t *testing.T) {
	const breaking = false
	putSemaphore := func(s *State, d Definition, c Condition) (int64, error) {
		sem, _, err := s.Put(s.now, time.Time{}, "db", d, c, "ops")
		return sem.Rev, err
	}
	putTemplate := func(s *State, d Definition, c Condition) (int64, error) {
		template, _, err := s.PutTemplate(s.now, time.Time{}, "db/*", d, c, "ops")
		return template.Rev, err
	}
	for name, kind := range map[string]struct {
		put    func(*State, Definition, Condition) (int64, error)
		remove func(*State) error
	}{
		"deleted":  {putSemaphore, func(s *State) error { return s.Delete(s.now, "db", Condition{}, breaking) }},
		"expired":  {putSemaphore, func(s *State) error { s.Expire(s.now + 2*time.Hour); return nil }},
		"template": {putTemplate, func(s *State) error { return s.DeleteTemplate(s.now, "db/*", Condition{}) }},
	} {
		s, records := New(10), map[string]string{}
		stale, err := kind.put(s, Definition{Limit: 1, ExpiresIn: time.Hour}, Condition{})
		if err := errors.Join(err, kind.remove(s)); err != nil || stale != 1 {
			t.Fatalf("%s: created with revision %d and removed with the error %v, want revision 1 and no error",
				name, stale, err)
		}
		takeAudited(t, s, records) // This stores the changes in records.
		for _, s := range []*State{s, nextLeader(t, s, s.now, records)} {
			for range 2 { // the repetition is answered as the first was
				if rev, err := kind.put(s, Definition{Limit: 2}, Condition{IfAbsent: true}); rev != 2 || err != nil {
					t.Errorf("%s: created again with revision %d, %v, want revision 2", name, rev, err)
				}
			}
			if _, err := kind.put(s, Definition{Limit: 3}, Condition{IfRev: stale}); !errors.Is(err, ErrRevMismatch) {
				t.Errorf("%s: the stale change got %v, want ErrRevMismatch", name, err)
			}
		}
	}
}

// A client has read a revision of db, which an operator then undeclares. Whatever becomes of db afterwards, it must not
// begin at revision 1 again, or the client's conditional change would sooner or later overwrite a newer definition.
func TestTheRevisionOfAnUndeclaredNameDoesNotBeginAgain(t *testing.T) {
	for name, remove := range map[string]func(*workload){
		"it expires": func(w *workload) { w.run(2 * UnusedKept) },
		"it is adopted, and expires": func(w *workload) {
			w.useLocks("anna", "db")
			w.run(2 * UnusedKept)
		},
		"it is adopted, and forgotten early": func(w *workload) { w.useLocks("anna", "db", "other") },
		"it expires under the next leader": func(w *workload) {
			w.failover()
			w.run(2 * UnusedKept)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkloadWithRoomFor(t, 1)
			w.mustDeclare("db", Definition{Limit: 1})
			undeclared := w.mustUndeclare("db")
			remove(w)
			if _, exists := w.state.catalog.semaphores.Get("db"); exists {
				t.Fatal("db still exists, want it gone")
			}

			w.useLocks("anna", "db")

			if got := w.mustFind("db").rev; got <= undeclared.Rev {
				t.Errorf("got the revision %d, want more than %d", got, undeclared.Rev)
			}
		})
	}
}
