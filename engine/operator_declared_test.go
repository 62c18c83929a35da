package engine

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestTheRecordOfADeclaredNameGoesWithTheName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Nodes: newMemoryNodes(1), Now: newTestClock()}
		e, ctx := open(t, cfg), t.Context()
		entries := []Entry{{Key: "policy/kept", Value: "{}"}}
		addRecord := func(key string) { entries = append(entries, Entry{Key: DeclaredPrefix + key, Value: "{}"}) }
		for name, expiresIn := range map[string]time.Duration{"kept": 0, "deleted": 0, "undeclared": 0, "expired": time.Hour} {
			d := Definition{Limit: 1, ExpiresIn: expiresIn}
			testenv.NoError(t, errorOfPair(e.Put(ctx, name, d, Condition{}, "anna")))
			addRecord("semaphores/" + name)
		}
		for _, pattern := range []string{"kept/*", "deleted/*"} {
			testenv.NoError(t, errorOfPair(e.PutTemplate(ctx, pattern, Definition{Limit: 1}, Condition{}, "anna")))
			addRecord("templates/" + pattern)
		}
		addRecord("policies/kept")
		addRecord("policies/deleted")
		testenv.NoError(t, e.Change(ctx, changeTo(nil, entries...)))
		expectStored := func(want int) {
			t.Helper()
			e.Close()
			e = open(t, cfg)
			if got, err := e.Read(ctx, DeclaredPrefix); err != nil || len(got) != want {
				t.Errorf("got the records %q and the error %v, want %d records", got, err, want)
			}
		}

		testenv.NoError(t, e.DeleteIf(ctx, "deleted", Condition{}, false /* breaking */, nil))
		testenv.NoError(t, e.DeleteTemplate(ctx, "deleted/*", Condition{}))
		if e.DeleteIf(ctx, "kept", Condition{IfRev: 99}, false /* breaking */, nil) == nil {
			t.Fatal("got no error for a wrong revision, want one")
		}
		expectStored(6)

		testenv.NoError(t, errorOfPair(e.Undeclare(ctx, "undeclared", Condition{}, "anna")))
		time.Sleep(time.Hour + time.Minute)
		records, err := e.ReadDeclared(ctx)

		want := []string{"policies/kept", "semaphores/kept", "templates/kept/*"}
		if got := slices.Sorted(maps.Keys(records)); err != nil || !slices.Equal(got, want) {
			t.Errorf("got the records %q and the error %v, want %q", got, err, want)
		}
		expectStored(len(want))
	})
}
