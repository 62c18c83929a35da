package server

import (
	"errors"
	"fmt"
	"net/http"
	"runtime/debug"
	"strings"
	"time"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/server/internal/auth"
)

// handler answers a request of a principal. An error that it returns is answered as a problem.
type handler func(w http.ResponseWriter, r *http.Request, who *principal) error

// ServeHTTP serves one request.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	start := time.Now()
	dropLeaseSecret(r)
	if !isHealthCheck(r) && r.URL.Path != replicaPath {
		busy := &s.busy
		if s.isDraining() {
			busy = &s.busyLate
		}
		busy.Add(1)
		defer busy.Add(-1)
	}
	a := &answer{ResponseWriter: w, status: http.StatusOK, who: auth.Nobody}
	h := w.Header()
	h["Cache-Control"] = noStore
	h["X-Content-Type-Options"] = noSniff
	h["X-Request-Id"] = []string{requestID(r)}
	defer func() {
		if v := recover(); v == http.ErrAbortHandler { // the answer of the leader broke off
			a.status = statusClientLeft
		} else if v != nil {
			s.fail(a, r, fmt.Errorf("panic: %v\n%s", v, debug.Stack()))
		}
		took := time.Since(start)
		s.metrics.Request(r, a.status, took)
		if s.cfg.LogRequests && !isHealthCheck(r) {
			path := withoutLeaseSecret(r.URL.EscapedPath())
			s.log.Info("request", "method", r.Method, "path", path, "status", a.status, "took", took, "by", a.who.Name, issuerAttr(a.who),
				"address", s.addressOf(r, a.who), "request_id", w.Header().Get("X-Request-Id"))
		}
		if a.status == statusClientLeft {
			panic(http.ErrAbortHandler) // or net/http would answer with an empty 200
		}
	}()
	if err := s.admit(a, r); err != nil {
		s.fail(a, r, err)
		return
	}
	if preflight(r) {
		a.WriteHeader(http.StatusNoContent)
		return
	}
	s.echo.ServeHTTP(a, r)
}

// endpoint calls a handler if the token of the request has the scope.
func (s *Server) endpoint(scope string, h handler) echo.HandlerFunc {
	return func(c echo.Context) error {
		w, r := c.Response().Writer, c.Request()
		r.Pattern = c.Path()
		for i, name := range c.ParamNames() {
			value, err := pathValue(r, c.ParamValues()[i])
			if err != nil {
				return err
			}
			r.SetPathValue(name, value)
		}
		who, err := s.authenticate(r, scope)
		if err != nil {
			return err
		}
		a := w.(*answer)
		a.who = who
		a.buffers = &s.buffers
		a.refusable = r.Method == http.MethodGet && scope != auth.ScopeNone
		if err := s.admitConnection(w, r, who, scope); err != nil {
			return err
		}
		if scope == auth.ScopeLease {
			if err := s.asking.Enter(who.Name, s.cfg.MaxRequests); err != nil {
				return err
			}
			defer s.asking.Leave(who.Name)
		}
		return h(w, r, who)
	}
}

// routes is the table of the API.
func (s *Server) routes() {
	s.echo = echo.New()
	s.echo.HTTPErrorHandler = func(err error, c echo.Context) {
		w, r := c.Response().Writer, c.Request()
		if errors.Is(err, echo.ErrNotFound) && s.cfg.Web != nil && !strings.HasPrefix(r.URL.Path, "/v1/") {
			s.cfg.Web.ServeHTTP(w, r)
			return
		}
		if errors.Is(err, echo.ErrMethodNotAllowed) {
			err = newProblem(kindMethodNotAllowed, "method %s is not allowed here; use %s", r.Method, strings.TrimPrefix(w.Header().Get("Allow"), "OPTIONS, "))
		}
		s.fail(w, r, err)
	}
	handle := func(pattern, scope string, h handler) {
		method, path, _ := strings.Cut(pattern, " ")
		s.echo.Add(method, path, s.endpoint(scope, h))
		if method == http.MethodGet {
			s.echo.HEAD(path, s.endpoint(scope, h))
		}
	}
	leader := s.onLeader
	listing := s.listing

	handle("GET /healthz", auth.ScopeNone, s.healthz)
	handle("GET /readyz", auth.ScopeNone, s.readyz)
	handle("GET /leader", auth.ScopeNone, s.isLeader)
	handle("GET /metrics", auth.ScopeRead, ofAll(s.showMetrics))
	handle("GET /openapi.json", auth.ScopeNone, s.showAPI)
	handle("GET /channel.schema.json", auth.ScopeNone, s.showSchema)
	handle("GET /import.schema.json", auth.ScopeNone, s.showImportSchema)

	handle("GET "+channelPath, auth.ScopeNone, s.openChannel)
	handle("GET "+replicaPath, auth.ScopeNone, s.serveReplica)
	for _, of := range []string{"/v1/semaphores/:name", "/v1"} {
		handle("POST "+of+"/acquire", auth.ScopeLease, s.acquire)
		handle("POST "+of+"/consume", auth.ScopeLease, s.consume)
		handle("POST "+of+"/hold", auth.ScopeLease, s.hold)
		handle("POST "+of+"/release", auth.ScopeHolder, s.release)
		handle("POST "+of+"/renew", auth.ScopeHolder, s.renew)
	}

	const semaphore = "/v1/semaphores/:name"
	handle("GET /v1/semaphores", auth.ScopeRead, leader(listing(s.listSemaphores)))
	handle("GET "+semaphore, auth.ScopeRead, leader(s.getSemaphore))
	handle("PUT "+semaphore, auth.ScopeOperate, leader(s.putSemaphore))
	handle("PATCH "+semaphore, auth.ScopeOperate, leader(s.patchSemaphore))
	handle("POST "+semaphore+"/refill", auth.ScopeOperate, leader(s.refillSemaphore))
	handle("DELETE "+semaphore, auth.ScopeOperate, leader(s.deleteSemaphore))
	handle("GET "+semaphore+"/leases", auth.ScopeRead, leader(listing(s.listLeases)))
	handle("GET /v1/leases", auth.ScopeRead, leader(listing(s.listLeases)))
	handle("DELETE "+semaphore+"/leases/:id", auth.ScopeOperate, leader(s.breakLease))
	handle("POST "+semaphore+"/leases/:id/revoke", auth.ScopeOperate, leader(s.revokeLease))
	handle("GET "+semaphore+"/waiters", auth.ScopeRead, leader(listing(s.listWaiters)))
	handle("GET "+semaphore+"/balances", auth.ScopeRead, leader(listing(s.listBalances)))
	handle("GET "+semaphore+"/history", auth.ScopeRead, leader(listing(s.showLeaseHistory)))
	handle("GET /v1/why", auth.ScopeRead, leader(listing(s.explainWaits)))
	handle("GET /v1/overview", auth.ScopeRead, leader(listing(s.showOverview)))
	handle("GET /v1/history", auth.ScopeRead, leader(listing(s.showHistory)))
	handle("GET /v1/events", auth.ScopeRead, s.whileReadable(leader(s.listEvents)))
	handle("POST /v1/tokens", auth.ScopeOperate, s.makeToken)
	handle("POST /v1/secret/rotate", auth.ScopeOperate, ofAll(s.rotateSecret))

	const template = "/v1/templates/:pattern"
	handle("GET /v1/templates", auth.ScopeRead, leader(listing(s.listTemplates)))
	handle("GET "+template, auth.ScopeRead, leader(s.getTemplate))
	handle("GET "+template+"/balances", auth.ScopeRead, leader(listing(s.listTemplateBalances)))
	handle("PUT "+template, auth.ScopeOperate, leader(s.putTemplate))
	handle("PATCH "+template, auth.ScopeOperate, leader(s.patchTemplate))
	handle("POST "+template+"/refill", auth.ScopeOperate, leader(s.refillTemplate))
	handle("DELETE "+template, auth.ScopeOperate, leader(s.deleteTemplate))

	handle("POST "+fleetlockPath+"pre-reboot", auth.ScopeLease, leader(s.preReboot))
	handle("POST "+fleetlockPath+"steady-state", auth.ScopeLease, leader(s.steadyState))

	handle("GET /v1/nodes", auth.ScopeRead, s.showNodes)
	handle("GET /v1/upgrade", auth.ScopeRead, s.showUpgrade)
	handle("POST /v1/upgrade/finish", auth.ScopeOperate, ofAll(s.finishUpgrade))
	handle("GET /v1/backup", auth.ScopeOperate, ofAll(leader(listing(s.backup))))
	handle("POST /v1/nodes/resume", auth.ScopeOperate, ofAll(s.onLeader(s.resumeGrants)))
	handle("POST /v1/nodes/recover", auth.ScopeOperate, ofAll(s.recoverNodes))

	const ofPolicy = "/v1/policies/:name"
	policy := s.needsPolicies
	handle("GET /v1/policies", auth.ScopeRead, policy(s.listPolicies))
	handle("GET "+ofPolicy, auth.ScopeRead, policy(s.getPolicy))
	handle("GET "+ofPolicy+"/decisions", auth.ScopeOperate, policy(s.listDecisions))
	handle("PUT "+ofPolicy, auth.ScopeOperate, ofAll(policy(s.putPolicy)))
	handle("DELETE "+ofPolicy, auth.ScopeOperate, ofAll(policy(s.deletePolicy)))
	handle("POST "+ofPolicy+"/evaluate", auth.ScopeOperate, policy(s.evaluatePolicy))

	s.deprecatedRoutes(handle)
}
