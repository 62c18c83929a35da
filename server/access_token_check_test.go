package server

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/server/internal/auth"
)

func TestNoRouteServesATokenThatIsTooNarrowOrHasExpired(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	s.refusesRoutes(403, "/semaphores/db", team)
	s.refusesRoutes(403, "/templates/db", team)
	for _, part := range []string{"/backup", "/secret/", "/metrics", "/nodes/", "/upgrade/"} {
		s.refusesRoutes(403, part, team)
	}
	s.refusesRoutes(403, "/backup", s.signed(ops, "scopes=lease,read,operate"))
	for _, method := range []string{"PUT", "DELETE"} {
		s.expectStatus(403, method, "/v1/policies/p", "", team)
	}
	for _, route := range []string{"acquire", "hold", "consume"} {
		s.expectStatus(403, "POST", "/v1/"+route, `{"permits":{"team/x":1,"db":1}}`, team)
	}
	s.expectStatus(403, "GET", "/v1/leases?semaphore=db", "", team)
	s.expectStatus(403, "GET", "/v1/history?semaphore=db", "", team)
	for _, route := range []string{"pre-reboot", "steady-state"} {
		s.expectStatus(403, "POST", fleetlockPath+route, `{"client_params":{"id":"m","group":"g"}}`, team,
			"fleet-lock-protocol: true")
	}
	for status, who := range map[int]*principal{
		403: {Name: "no scopes"},
		401: {Name: "restored", Scopes: auth.Everyone.Scopes, Expires: s.engine.Clock() + time.Hour, Until: time.Now().UnixMilli() - 1},
	} {
		token, _ := s.auth.Sign(who, "token")
		s.refusesRoutes(status, "", "Authorization: Bearer "+token)
	}
}

func TestEachRouteAndMessageNeedsItsScope(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	lease := regexp.MustCompile(`/(acquire|consume|hold)$|^/fleetlock/`)
	for _, scope := range auth.Everyone.Scopes {
		others := slices.DeleteFunc(slices.Clone(auth.Everyone.Scopes),
			func(other string) bool { return other == scope })
		token := s.signed(ops, "scopes="+strings.Join(others, ","))
		for method, path := range s.guardedRoutes() {
			needs := auth.ScopeOperate
			if lease.MatchString(path) {
				needs = auth.ScopeLease
			} else if (method == "GET" || method == "HEAD") && path != "/v1/backup" && !strings.HasSuffix(path, "/decisions") {
				needs = auth.ScopeRead
			}
			if needs == scope {
				assertContains(t, s.expectStatus(403, method, path, "", token), "the scope "+scope)
			}
		}
		w := s.open(token)
		for _, m := range map[string][]string{auth.ScopeLease: messagesOfDB[:2], auth.ScopeRead: messagesOfDB[2:]}[scope] {
			w.refuses(m, kindForbidden)
		}
	}
}

func TestARestrictedIssuerCannotActAsOthers(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	anna := s.signed(team, "name=anna&scopes=lease,operate")
	s.expectStatus(403, "POST", "/v1/tokens", "name=ops", team)
	s.expectStatus(403, "POST", "/v1/tokens", "name=ops", anna)
	s.expectStatus(201, "PUT", "/v1/semaphores/team%2Fx", "limit=9", anna)
	assertContains(t, s.expectStatus(200, "GET", "/v1/events", "", ops), `"by":"anna","issuer":"team"`,
		`"definition":"limit 9"`)
	take := func(token string) string {
		return s.expectStatus(200, "POST", "/v1/semaphores/team%2Fx/acquire", "key=k&ttl=1h", token, asText)
	}
	own := take(anna)
	s.expectStatus(204, "POST", "/v1/secret/rotate", "", ops) // the next leader loads the keys
	if take(s.signed(ops, "name=anna")) == own || take(s.signed(team, "name=anna")) != own {
		t.Error("keys must be shared by the tokens of one issuer, and by no others")
	}
}

func TestEndingALeaseNeedsATokenForAllItsSemaphores(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	const own = "/v1/semaphores/team%2Fx"
	id, _, _ := strings.Cut(s.expectStatus(200, "POST", "/v1/acquire",
		`{"permits":{"db":1,"team/x":1},"limit":1,"ttl":"1h"}`, ops, asText), ".")
	s.expectStatus(403, "DELETE", own+"/leases/"+id, "", team)
	s.expectStatus(403, "DELETE", own+"?break=true", "", team)
	s.expectStatus(200, "POST", own+"/leases/"+id+"/revoke", "", team)
	s.expectStatus(423, "POST", db+"/acquire", "wait=0", ops)
	s.expectStatus(204, "DELETE", own+"?break=true", "", ops)
	assertContains(t, s.expectStatus(200, "GET", "/v1/events?semaphore=db", "", ops), "lease_revoked", "lease_broken")
}

func TestATokenAllowsWhatItsScopesAndSemaphoresSay(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	for _, test := range []struct {
		status            int
		method, path, who string
	}{
		{401, "GET", "/v1/semaphores", "X: y"},
		{401, "GET", "/v1/semaphores", "Authorization: Bearer other"},
		{401, "GET", "/metrics", "X: y"},
		{403, "GET", "/v1/semaphores", ci},
		{200, "GET", "/v1/semaphores", ops},
		{200, "GET", "/healthz", "X: y"},
		{200, "POST", "/v1/semaphores/ci%2Fbuild/acquire?limit=1", ci},
		{403, "POST", "/v1/semaphores/backup/acquire?limit=1", ci},
		{403, "POST", db + "/acquire?ttl=0", ci},
		{403, "PUT", db, ci},
		{403, "DELETE", db, ci},
		{401, "POST", db + "/acquire", "X: y"},
		{201, "PUT", "/v1/semaphores/team%2Fx?limit=1", team},
		{403, "PUT", "/v1/semaphores/x?limit=1", team},
		{403, "POST", "/v1/nodes/recover", team}, // concerns all semaphores
		{403, "POST", "/v1/upgrade/finish", team},
		{403, "GET", "/v1/backup", team},
		{403, "GET", "/v1/backup", ci},
		{403, "GET", "/metrics", team},
	} {
		s.expectStatus(test.status, test.method, test.path, "", test.who)
	}
	lease := s.expectStatus(200, "POST", db+"/acquire", "priority=100", ci, "Accept: text/plain")
	s.expectStatus(200, "POST", db+"/renew", "lease="+lease) // whoever has the lease needs no token
	s.expectStatus(200, "POST", db+"/release", "lease="+lease)
}
