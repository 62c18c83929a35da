package auth_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/auth"
)

// From auth_test.go, entry is a line of the tokens file, and newAuthority has the user team, who may lease and read
// team/*. login and expect take the kind of error that they want, or allowed.

// Names that only resemble those of a token belong to somebody else.
func TestATokenIsNotForANearMissOfItsNames(t *testing.T) {
	who := auth.Principal{Semaphores: []string{"db", "team/*"}}
	for _, name := range []string{"db2", "db/a", "mydb", "d", "DB", "team", "teams/a", "other/team/a", "*"} {
		if who.Sees(name) {
			t.Errorf("a token for %q sees %q, want it hidden", who.Semaphores, name)
		}
	}
}

// A request hides a foreign semaphore before or behind one that its token is for.
func TestOneForeignSemaphoreIsRefusedWhereverItStands(t *testing.T) {
	who := auth.Principal{Scopes: []string{auth.ScopeLease}, Semaphores: []string{"a", "b"}}
	for names, kind := range map[[2]string]string{
		{"a", "b"}: allowed,
		{"x", "b"}: "forbidden",
		{"a", "x"}: "forbidden",
	} {
		t.Run(fmt.Sprint(names), func(t *testing.T) {
			lease := &semaphore.Lease{Permits: []engine.Permits{{Semaphore: names[0]}, {Semaphore: names[1]}}}

			expect(t, kind, who.MayAcquire([]engine.Want{{Semaphore: names[0]}, {Semaphore: names[1]}}))
			expect(t, kind, who.MayUseAll(names[:]))
			expect(t, kind, who.MayEnd(lease))
		})
	}
}

// A user has a stream and a waiter open, and the tokens file takes away first the scopes and then the semaphore.
func TestStreamsAndWaitersHaveOnlyThePresentRightsOfTheirToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		who := login(t, a, "team", allowed)
		for _, rights := range []string{"scopes: [operate]", "scopes: [lease, read], semaphores: [team/b]"} {
			testenv.NoError(t, a.Tokens.Replace([]byte(entry("team", rights))))

			expect(t, "forbidden", a.StillReads(who, []string{"team/a"}))
			expect(t, "forbidden", a.StillAcquires(who, []engine.Want{{Semaphore: "team/a"}}))
		}
	})
}

// Each entry is valid YAML, and lacks or exceeds only one thing.
func TestAnEntryThatIsNearlyRightIsRefused(t *testing.T) {
	for text, want := range map[string]string{
		entry(`""`, "scopes: [read]"):               "name must be",
		entry("a", "scopes: []"):                    "scopes must be",
		"- {name: a, sha256: abcd, scopes: [read]}": "64 hexadecimal digits",
	} {
		if err := new(auth.Tokens).Replace([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", text, err, want)
		}
	}
}
