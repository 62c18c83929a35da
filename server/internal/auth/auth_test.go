package auth_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/auth"
)

// entry is a line of the tokens file. The user's token is the same as the name.
func entry(name, rights string) string {
	return fmt.Sprintf("- {name: %s, sha256: %x, %s}\n", name, sha256.Sum256([]byte(name)), rights)
}

var (
	admin = entry("admin", "scopes: [lease, operate, read]")
	team  = entry("team", `scopes: [lease, read], semaphores: ["team/*"], priority_max: 5`)
)

// newAuthority returns the authority of a new cluster, with the users admin and team.
func newAuthority(t *testing.T) *auth.Authority {
	t.Helper()
	e, err := engine.Open(engine.Config{Nodes: []engine.Node{quorum.NewMemory("memory")}})
	testenv.NoError(t, err)
	t.Cleanup(e.Close)
	testenv.NoError(t, e.Ready(t.Context()))
	a := &auth.Authority{Tokens: &auth.Tokens{}, Engine: e}
	testenv.NoError(t, a.Tokens.Replace([]byte(admin+team)))
	return a
}

// allowed stands for no error where a helper takes the kind of an error.
const allowed = ""

// expect ends the test unless err has this kind, or is nil and the kind is allowed.
func expect(t *testing.T, kind string, err error) {
	t.Helper()
	if kind == allowed && err != nil {
		t.Fatalf("got %v, want no error", err)
	}
	if e, ok := errors.AsType[*engine.Error](err); kind != allowed && (!ok || e.Kind != kind) {
		t.Fatalf("got %v, want the kind %s", err, kind)
	}
}

// login authenticates a token, and checks the outcome as expect does.
func login(t *testing.T, a *auth.Authority, token, kind string) *auth.Principal {
	t.Helper()
	who, err := a.PrincipalOf(token)
	expect(t, kind, err)
	return who
}

// guest is a token that the user team may issue.
func guest() auth.Principal {
	return auth.Principal{Name: "guest", Scopes: []string{auth.ScopeLease}, Semaphores: []string{"team/a*"}}
}

// issue returns a signed token with the rights of guest. issuer is the token of the user who asks for it.
func issue(t *testing.T, a *auth.Authority, issuer string, ttl time.Duration) string {
	t.Helper()
	token, _, err := a.Issue(login(t, a, issuer, allowed), guest(), ttl)
	testenv.NoError(t, err)
	return token
}

func TestATokenHasTheRightsOfItsEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		login(t, a, "", "unauthenticated")
		login(t, a, "stranger", "unauthenticated")
		who := login(t, a, "team", allowed)
		expect(t, allowed, who.MayAcquire([]engine.Want{{Semaphore: "team/db"}}))
		expect(t, "forbidden", who.MayAcquire([]engine.Want{{Semaphore: "team/db"}, {Semaphore: "other"}}))
		expect(t, "forbidden", who.May(auth.ScopeOperate))
		expect(t, allowed, a.StillReads(who, []string{"team/a*"}))
		expect(t, "forbidden", a.StillReads(who, []string{"team*"}))
		expect(t, "forbidden", a.StillReads(who, nil))

		// A server without a tokens file lets everybody do everything.
		anybody := login(t, &auth.Authority{}, "", allowed)
		expect(t, allowed, anybody.May(auth.ScopeOperate))
	})
}

func TestAnIssuedTokenAllowsNoMoreThanItsIssuers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		who := login(t, a, issue(t, a, "team", time.Hour), allowed)
		if who.Name != "guest" || who.Issuer != "team" || who.Realm != "team" {
			t.Errorf("got %+v, want the name guest, and the issuer and realm team", who)
		}
		if who.Sees("team/b") {
			t.Errorf("%+v sees team/b", who)
		}
		for _, widen := range []func(*auth.Principal){
			func(p *auth.Principal) { p.Scopes = []string{auth.ScopeOperate} },
			func(p *auth.Principal) { p.Semaphores = nil },
			func(p *auth.Principal) { p.Semaphores = []string{"*"} },
			func(p *auth.Principal) { p.PriorityMax = 6 },
			func(p *auth.Principal) { p.Name = "admin" },
		} {
			made := guest()
			widen(&made)
			_, _, err := a.Issue(login(t, a, "team", allowed), made, time.Hour)
			expect(t, "forbidden", err)
		}
	})
}

func TestATokenExpiresWithItsIssuersButAWaitingRequestGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		issuer := issue(t, a, "team", time.Minute)
		token := issue(t, a, issuer, time.Hour)

		time.Sleep(59 * time.Second)
		who := login(t, a, token, allowed)
		time.Sleep(2 * time.Second)
		login(t, a, token, "unauthenticated")
		expect(t, allowed, a.StillAcquires(who, []engine.Want{{Semaphore: "team/a"}}))
	})
}

func TestASignatureHoldsOnlyForItsTextItsUseAndItsCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		token := issue(t, a, "team", time.Hour)
		otherCluster := newAuthority(t)
		login(t, otherCluster, token, "unauthenticated")

		forwarded, err := a.Sign(auth.Everyone, "forward")
		testenv.NoError(t, err)
		login(t, a, forwarded, "unauthenticated")

		otherText := forwarded[:strings.LastIndex(forwarded, ".")]
		signature := token[strings.LastIndex(token, "."):]
		login(t, a, otherText+signature, "unauthenticated")
		login(t, a, "permitd1.not base64", "unauthenticated")
	})
}

func TestReplacingTheFileRevokesAndNarrowsTokensInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		wants := []engine.Want{{Semaphore: "team/a"}}
		who := login(t, a, "team", allowed)
		issued := login(t, a, issue(t, a, "team", time.Hour), allowed)
		changed := a.Changes()

		// The team loses team/a, so it could no longer have issued its guest's token.
		testenv.NoError(t, a.Tokens.Replace([]byte(entry("team", "scopes: [lease], semaphores: [team/b]"))))
		<-changed
		expect(t, "forbidden", a.StillAcquires(who, wants))
		expect(t, "unauthenticated", a.StillAcquires(issued, wants))

		// The team is removed.
		testenv.NoError(t, a.Tokens.Replace([]byte("[]")))
		expect(t, "unauthenticated", a.StillAcquires(who, wants))
	})
}

func TestABadFileIsExplainedAndChangesNothing(t *testing.T) {
	var tokens auth.Tokens
	testenv.NoError(t, tokens.Replace([]byte(admin+team)))
	for text, want := range map[string]string{
		"":            "empty",
		admin + admin: "line 2: token 2: this sha256 is given twice",
		"- {name: a, sha256: abc, scopes: [read]}":      "64 hexadecimal digits",
		entry("a", "scopes: [write]"):                   "scopes must be",
		entry("a", "scopes: [read], semaphores: []"):    "semaphores must be",
		entry("a", "scopes: [read], priority_max: 101"): "priority_max must be",
		entry("a", "scopes: [read], semaphore: [db]"):   "semaphore",
		entry(`"a\u202eb"`, "scopes: [read]"):           "name must be",
	} {
		err := tokens.Replace([]byte(text))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", text, err, want)
		}
		if got := tokens.Count(); got != 2 {
			t.Errorf("%q: got %d tokens, want the 2 from before", text, got)
		}
	}
}

func TestALineSeparatorIsNotPlainButATokensFileMayHaveItInAName(t *testing.T) {
	for _, separator := range []string{`\u2028`, `\u2029`} {
		name := `"a` + separator + `b"`
		if text, _ := strconv.Unquote(name); auth.Plain(text) {
			t.Errorf("Plain(%s) is true, want false", name)
		}
		testenv.NoError(t, new(auth.Tokens).Replace([]byte(entry(name, "scopes: [read]"))))
	}
	if new(auth.Tokens).Replace([]byte(entry(`"a\u202eb"`, "scopes: [read]"))) == nil {
		t.Error("a name with a bidirectional override was accepted, want an error")
	}
}
