package engine

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

func TestOverlappingUpdatesOfOneUserAreAllApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		const calls = 40
		var work sync.WaitGroup
		for range calls {
			work.Go(func() {
				_, _, err := e.Update(t.Context(), "db", Condition{}, "ann", func(s *Semaphore) (Definition, error) {
					return Definition{Limit: s.Definition.Limit + 1}, nil
				})
				testenv.NoError(t, err)
			})
			work.Go(func() {
				raise := func(t *semaphore.Template) (Definition, error) {
					return Definition{Limit: t.Definition.Limit + 1}, nil
				}
				testenv.NoError(t, errorOfPair(e.UpdateTemplate(t.Context(), "d/*", Condition{}, "ann", raise)))
			})
		}
		work.Wait()

		for _, name := range []string{"db", "d/a"} {
			if s, err := e.Semaphore(t.Context(), name); s.Definition.Limit != calls {
				t.Errorf("%s: got the limit %d and the error %v, want %d", name, s.Definition.Limit, err, calls)
			}
		}
	})
}

func TestAPauseDeclaresNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		testenv.NoError(t, errorOfPair(e.PutTemplate(t.Context(), "d/*", Definition{Limit: 1}, Condition{}, "ann")))
		requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)

		testenv.NoError(t, errorOfPair(e.Put(t.Context(), "gpu", Definition{Limit: 1}, Condition{}, "ann")))

		for name, wantDeclared := range map[string]bool{"db": false, "d/a": false, "gpu": true} {
			before, after, err := e.Pause(t.Context(), name, true, "repair", Condition{}, "ann")

			testenv.NoError(t, err)
			if before.Definition.Paused || after.Definition.Pause.Reason != "repair" || after.Declared != wantDeclared {
				t.Errorf("%s: got %+v and then %+v, want a new pause and Declared %t", name, before, after, wantDeclared)
			}
		}
		_, _, err := e.Pause(t.Context(), "other", true, "", Condition{}, "ann")
		if !errors.Is(err, semaphore.ErrUnknownSemaphore) {
			t.Errorf("an unknown name: got %v, want %v", err, semaphore.ErrUnknownSemaphore)
		}
	})
}
