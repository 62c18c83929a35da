package auth_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/auth"
)

// A user of the tokens file can issue tokens, which the cluster signs with its secret. From auth_test.go, newAuthority
// has the users admin and team, who is restricted to team/*. A user's token is the user's name. login and expect take
// the kind of error that they want, or allowed.

// loginAs has issuer sign a token with the rights of guest and the given name, and authenticates that token.
func loginAs(t *testing.T, a *auth.Authority, issuer *auth.Principal, name string) *auth.Principal {
	t.Helper()
	made := guest()
	made.Name = name
	token, _, err := a.Issue(issuer, made, time.Minute)
	testenv.NoError(t, err)
	return login(t, a, token, allowed)
}

// The leader's clock goes back in a restore, and a wall clock can be wrong. Neither may prolong a token or its streams.
func TestASignedTokenExpiresByEitherClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		who := loginAs(t, a, login(t, a, "team", allowed), "guest")
		leaderBehind, wallBehind := *who, *who
		leaderBehind.Expires += time.Hour
		wallBehind.Until = time.Now().Add(time.Hour).UnixMilli()

		time.Sleep(61 * time.Second)

		expect(t, "unauthenticated", a.StillReads(&leaderBehind, who.Semaphores))
		expect(t, "unauthenticated", a.StillReads(&wallBehind, who.Semaphores))
	})
}

// A connection was opened with a token of a leaked secret. Replacing the secret must end it.
func TestReplacingTheSecretRevokesSignedTokensInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		team := login(t, a, "team", allowed)
		signed := loginAs(t, a, team, "guest")

		testenv.NoError(t, a.Engine.RotateSecret(t.Context()))

		expect(t, "unauthenticated", a.StillAcquires(signed, nil))
		expect(t, allowed, a.StillAcquires(team, nil))
	})
}

// Realms keep apart the guests of two teams that have the same name. A guest must not leave its realm, or outlive its
// team's entry, by issuing a further token.
func TestAChainOfTokensKeepsItsFirstIssuerAndItsRealm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		// In a chain, each user issues the token of the next.
		for chain, realm := range map[string]string{
			"admin guest":       "",
			"team team":         "",
			"team guest guest":  "team",
			"team guest friend": "team",
		} {
			names := strings.Fields(chain)
			who := login(t, a, names[0], allowed)
			for _, name := range names[1:] {
				who = loginAs(t, a, who, name)
			}

			if who.Issuer != names[0] || who.Realm != realm {
				t.Errorf("%s: got the issuer %q and the realm %q, want %q and %q",
					chain, who.Issuer, who.Realm, names[0], realm)
			}
		}
	})
}

// A restricted user has named a token "friend", and later the tokens file gets a real user of that name.
func TestANameThatARestrictedUserChoseEndsWhenTheFileGetsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		adminsGuest := loginAs(t, a, login(t, a, "admin", allowed), "guest")
		ofAdminsGuest := loginAs(t, a, adminsGuest, "friend")
		withoutRealm := loginAs(t, a, login(t, a, "team", allowed), "friend")
		withoutRealm.Realm = "" // Tokens have no realm before storage format 4.

		testenv.NoError(t, a.Tokens.Replace([]byte(admin+team+entry("friend", "scopes: [lease]"))))

		expect(t, "unauthenticated", a.StillAcquires(ofAdminsGuest, nil))
		expect(t, "unauthenticated", a.StillAcquires(withoutRealm, nil))
	})
}

// A user has two entries with different rights. Each entry keeps alive the tokens that it could issue.
func TestAnyEntryOfItsIssuerKeepsATokenValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		// This entry has the name team and the token "second".
		second := strings.Replace(entry("second", "scopes: [operate]"), "second", "team", 1)
		testenv.NoError(t, a.Tokens.Replace([]byte(team+second)))
		operator := auth.Principal{Name: "operator", Scopes: []string{auth.ScopeOperate}}

		token, _, err := a.Issue(login(t, a, "second", allowed), operator, time.Hour)

		testenv.NoError(t, err)
		login(t, a, token, allowed)
		login(t, a, issue(t, a, "team", time.Hour), allowed)
	})
}

// A new tokens file has reached a follower, but not yet the leader, which does not know the issuer.
func TestTheLeaderLeavesTheIssuerOfAForwardedRequestToTheFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		signed, err := a.Sign(&auth.Principal{Name: "guest", Issuer: "new", For: "GET /v1/events"}, "forward")
		testenv.NoError(t, err)

		_, err = a.Verify(signed, "forward")

		testenv.NoError(t, err)
	})
}

// The issuer has the first scope that it asks for, but not the second.
func TestEveryScopeOfAnIssuedTokenIsChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		made := guest()
		made.Scopes = []string{auth.ScopeLease, auth.ScopeOperate}

		_, _, err := a.Issue(login(t, a, "team", allowed), made, time.Hour)

		expect(t, "forbidden", err)
	})
}

// A token's size limits the work that a stranger can cause. Its issuer must hear at once that it would not work.
func TestATokenThatIsTooLongIsNeitherIssuedNorAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		made := guest()
		made.Semaphores = slices.Repeat([]string{strings.Repeat("x", 100)}, 100)

		_, _, err := a.Issue(login(t, a, "admin", allowed), made, time.Hour)
		expect(t, "invalid", err)

		token, err := a.Sign(&made, "token")
		testenv.NoError(t, err)
		login(t, a, token, "unauthenticated")
	})
}

// A server starts while its node is down. A client retries after ErrNoLeader, but gives up if its token is refused.
func TestAServerWithoutTheSecretNeitherSignsNorRefusesATokenForGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		token := issue(t, newAuthority(t), "team", time.Hour)
		node := quorumtest.NewWire(quorum.NewMemory("memory"))
		node.Set(quorumtest.Silence)
		e, err := engine.Open(engine.Config{Nodes: []engine.Node{node}})
		testenv.NoError(t, err)
		defer e.Close()
		a := &auth.Authority{Engine: e}

		if _, err := a.Sign(auth.Everyone, "token"); !errors.Is(err, engine.ErrNoLeader) {
			t.Errorf("Sign: got %v, want ErrNoLeader", err)
		}
		if _, err := a.Verify(token, "token"); !errors.Is(err, engine.ErrNoLeader) {
			t.Errorf("Verify: got %v, want ErrNoLeader", err)
		}
	})
}

func TestAGuestIsASignedTokenThatMayNotOperate(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	operator := auth.Principal{Name: "deputy", Scopes: []string{auth.ScopeLease, auth.ScopeOperate}}
	signedOperator, _, err := a.Issue(login(t, a, "admin", allowed), operator, time.Minute)
	expect(t, allowed, err)

	for name, c := range map[string]struct {
		who  *auth.Principal
		want bool
	}{
		"a signed token without operate":      {login(t, a, issue(t, a, "admin", time.Minute), allowed), true},
		"a signed token with operate":         {login(t, a, signedOperator, allowed), false},
		"a token of the file without operate": {login(t, a, "team", allowed), false},
		"a caller of a server without tokens": {auth.Everyone, false},
	} {
		if got := c.who.IsGuest(); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

// A poller keeps its place while its user could still come back with some token.
func TestAPollerStaysUntilItsCredentialLosesTheRightToAcquire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		wanted := []string{"team/a1"}
		own := login(t, a, "team", allowed)
		signed := loginAs(t, a, own, "guest")
		for name, test := range map[string]struct {
			file string
			want bool
		}{
			"unchanged":           {team, true},
			"replaced":            {strings.Replace(admin, "name: admin", "name: team", 1), true},
			"deleted":             {admin, false},
			"without the scope":   {entry("team", "scopes: [read]"), false},
			"for other resources": {entry("team", `scopes: [lease], semaphores: ["team/b*"]`), false},
		} {
			testenv.NoError(t, a.Tokens.Replace([]byte(test.file)))

			for _, who := range []*auth.Principal{own, signed} {
				if got := a.MayStay(who.Credential(), wanted); got != test.want {
					t.Errorf("the entry is %s: %s may stay: got %t, want %t", name, who.Name, got, test.want)
				}
			}
		}

		testenv.NoError(t, a.Tokens.Replace([]byte(team)))
		testenv.NoError(t, a.Engine.RotateSecret(t.Context()))

		if a.MayStay(signed.Credential(), wanted) || !a.MayStay(own.Credential(), wanted) {
			t.Error("a new secret must end the stay of a signed token, and of no other")
		}
	})
}
