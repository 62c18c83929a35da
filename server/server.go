// Package server is the HTTP server of permitd: REST, hold streams and the lease channel. Every replica serves all of them.
//
// A request enters in ServeHTTP, which checks where it comes from, and goes to its handler, which is named in routes. The handler
// decodes it (request.go), asks the engine, and answers with a struct of messages.go or returns an error, which problem.go turns
// into a problem for response.go. Requests that only the leader can answer are passed on to it (forward.go).
//
// Four files decide on access: origin.go checks a request's Host and Origin, authenticate.go checks its token, redact.go removes from
// answers what the token may not see, and reauthenticate.go ends the streams and waits that a token no longer allows.
//
// The lines that begin with @ are the source of the OpenAPI document: make openapi writes it.
//
//	@title						permitd
//	@version					1
//	@description				Parameters go in a JSON object, a form or the query string, but secrets do not belong in the query string. Unknown fields are refused. Durations have a unit, as in `25s`.
//	@description				Answers are JSON. Ignore fields that you do not know, because later releases add fields. An error has a `kind` that never changes (RFC 9457).
//	@description				Names are 1 to 200 bytes of UTF-8, escaped in the path. If a name is `.` or `..`, or a proxy rewrites `%2F`, put `-` in the path and the name in the query parameter `name`.
//	@description				If the server requires tokens, taking permits needs the scope `lease`, reading needs `read`, and managing needs `operate`. Renewing and releasing need no token. Lists show only what your token may read.
//	@license.name				Apache 2.0
//	@license.url				https://www.apache.org/licenses/LICENSE-2.0
//	@BasePath					/
//	@securityDefinitions.apikey	Bearer
//	@in							header
//	@name						Authorization
package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/labstack/echo/v4"
	"go.opentelemetry.io/otel/trace"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/admission"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/monitor"
)

// Limits of connections and requests.
const (
	waitMax        = 10 * time.Minute // over REST
	waitMaxHeld    = 24 * time.Hour   // over hold streams and the lease channel
	waitUsual      = 10 * time.Second
	requestsUsual  = 10_000
	headerBytesMax = 16 << 10
	headerTimeMax  = 10 * time.Second
	idleTimeMax    = 620 * time.Second     // Google's balancer reuses connections for 600 s
	writeTimeMax   = waitMax + time.Minute // from the end of a request's header to the end of its answer
)

// Config is what a Server needs. Zero fields take the default that their comment names.
type Config struct {
	// Engine configures the engine, and its Nodes are required. New overwrites its Meter, Emptied and Outdated. New also overwrites Announce,
	// AnnounceFunc and Dial if Advertise is set, Weigh if Policies is set, and Ended if LeaseLog is set.
	Engine engine.Config
	// Policies runs the policies of semaphores. Shutdown closes it. Default: semaphores cannot have policies.
	Policies *policies.Host
	// Version is the release that the server reports to clients, in health checks and in metrics.
	Version string

	// Advertise is the host:port at which other replicas reach this one. Leave it empty if there are no other replicas.
	Advertise string
	// AdvertiseFunc returns the address to use instead of Advertise, each time this replica becomes the leader. It is ignored if Advertise
	// is empty. It must not block or call the Server.
	AdvertiseFunc func() string
	// DialReplica connects to the address that another replica advertises, for example over a simulated network. Default: TCP.
	DialReplica func(ctx context.Context, network, address string) (net.Conn, error)
	// TLS makes Serve use HTTPS. Its GetCertificate may return a new certificate at any time. Default: plain HTTP.
	TLS *tls.Config

	// Tokens says who may do what. Default: everybody may do everything.
	Tokens *Tokens
	// LocalOnly refuses requests whose Host header is not localhost, a name under .localhost, a loopback address or one of AllowHosts. Set
	// it on a loopback server without Tokens, so that web pages cannot reach the server by DNS rebinding.
	LocalOnly bool
	// AllowHosts lists host names, without a port, that are served besides the local ones. Setting it implies LocalOnly. Default: any host
	// name is served, unless LocalOnly is set.
	AllowHosts []string
	// AllowOrigins lists the origins of web pages that may use the API, as scheme://host[:port]. Default: only the server's own pages.
	AllowOrigins []string
	// TrustedProxies lists the proxies whose X-Forwarded-For header gives the client's address. Default: the header is ignored.
	TrustedProxies []netip.Prefix
	// MaxConnections limits the open connections. Users who have few connections may exceed it by an eighth in all. It is lowered to fit
	// the process's limit of open files. Default: 20,000, or one for each 16 KiB of MemoryLimit if that is fewer.
	MaxConnections int
	// MemoryLimit is how many bytes the process may use. The defaults of MaxConnections and Engine.MaxBytes are derived from it. The
	// Server does not measure the process's memory: see SetLowMemory. Default: no limit.
	MemoryLimit int
	// MaxRequests limits how many HTTP requests for permits one user may have in flight on this replica. Default: 10,000.
	MaxRequests int

	// MetricsSemaphores is how many semaphores get metrics and charts of their own. The others are added up by template, or under the name
	// _other. Default: 1,000.
	MetricsSemaphores int
	// Web serves the paths outside /v1/ that the API does not know, such as the console and the manual. Default: they answer 404.
	Web http.Handler
	// Log gets the server's log, and the engine's unless Engine.Log is set. Default: the log is discarded.
	Log *slog.Logger
	// LogRequests writes a line to Log for each HTTP request, except for health checks.
	LogRequests bool
	// LeaseLog gets a line for each lease that ends while this replica leads. Lines are dropped if it is too slow. If its handler can
	// block, do not share that handler with Log. Default: leases are not logged.
	LeaseLog *slog.Logger
	// Traces records OpenTelemetry spans of HTTP requests. Default: no tracing.
	Traces trace.TracerProvider
}

// Server is one replica of a permitd cluster: an engine with its HTTP server. It is safe for concurrent use.
type Server struct {
	cfg    Config
	log    *slog.Logger
	engine *engine.Engine
	auth   auth.Authority
	// led is closed once there is a leader. If this replica leads, its policies are read first.
	led chan struct{}
	// opened is closed once engine is set.
	opened chan struct{}
	// id identifies this process to other replicas.
	id      string
	echo    *echo.Echo
	http    *http.Server
	origins map[string]bool
	metrics *monitor.Monitor
	events  *events
	topics  topics
	// linkTLS is nil if replicas talk plain HTTP.
	linkTLS *linkCertificate
	proxies proxies

	gate     admission.Gate
	buffers  admission.Buffers
	asking   admission.Inflight
	listings admission.Listings

	acts     actStore
	leaseLog monitor.LeaseLog

	// rebooting is held while a machine asks for its reboot, so that a machine that asks twice gets one permit.
	rebooting sync.Mutex
	// scanning is held during an overview, so that any number of consoles use at most one core.
	scanning sync.Mutex

	channels channels
	// busy counts the requests under way, except health checks and those of replicas.
	busy atomic.Int64
	// busyLate counts the requests that came during Shutdown, which busy leaves out.
	busyLate atomic.Int64
	// draining is closed when Shutdown begins.
	draining chan struct{}
	ctx      context.Context
	// stop ends ctx, and with it the background work.
	stop context.CancelFunc
	work sync.WaitGroup
}

// New starts the engine and returns a server for it, or an error if the configuration is invalid. Call Serve to accept connections,
// Ready to wait until permits can be granted, and Shutdown to stop.
func New(cfg Config) (*Server, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	cfg.MaxRequests = cmp.Or(cfg.MaxRequests, requestsUsual)
	cfg.Engine.MaxBytes = cmp.Or(cfg.Engine.MaxBytes, admission.StateBytes(cfg.MemoryLimit, cfg.Advertise != ""))
	origins, err := readOrigins(cfg.AllowOrigins)
	if err != nil {
		return nil, err
	}
	s := &Server{
		cfg: cfg, log: cfg.Log, id: rand.Text(), origins: origins, events: newEvents(),
		acts:   actStore{turn: make(chan struct{}, 1)},
		opened: make(chan struct{}), led: make(chan struct{}), draining: make(chan struct{}),
	}
	s.channels.unwritten = make(chan *channel)
	s.buffers.SetMemoryLimit(cfg.MemoryLimit)
	s.gate.SetLimit(admission.MaxConnections(cfg.MaxConnections, cfg.MemoryLimit))
	if cfg.TLS != nil {
		if s.linkTLS, err = newLinkCertificate(); err != nil {
			return nil, err
		}
	}
	s.metrics = monitor.New(monitor.Config{Version: cfg.Version, Semaphores: cfg.MetricsSemaphores, LeaseLog: &s.leaseLog})
	s.routes()
	s.http = &http.Server{
		Handler:           s.traced(s),
		ReadHeaderTimeout: headerTimeMax, // bodies have a limit of their own, see patientReader
		WriteTimeout:      writeTimeMax,
		IdleTimeout:       idleTimeMax,
		MaxHeaderBytes:    headerBytesMax,
		ConnContext:       admission.WithConn,
		ErrorLog:          slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug), // what broken clients do
	}
	if err := s.openEngine(); err != nil {
		return nil, err
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.metrics.Attach(s.ctx, monitor.Sources{Engine: s.engine, Policies: cfg.Policies, Quotas: s.quotas, Channels: func() int { return len(s.channels.all()) }})
	s.work.Go(s.lead)
	s.work.Go(s.tick)
	s.work.Go(s.shedWhileCutOff)
	return s, nil
}

func (s *Server) openEngine() error {
	cfg := s.cfg.Engine
	if cfg.Log == nil {
		cfg.Log = s.log
	}
	cfg.Meter = s.metrics.Meter()
	if s.cfg.Advertise != "" {
		cfg.Announce = s.announcement()
		cfg.Dial = s.dial
		cfg.AnnounceFunc = s.announcement
	}
	if s.cfg.Policies != nil {
		cfg.Weigh = s.cfg.Policies.Weigh
	}
	if s.cfg.LeaseLog != nil {
		s.leaseLog.Start(s.cfg.LeaseLog)
		cfg.Ended = s.leaseLog.Add
	}
	cfg.Outdated = s.noteOutdated
	cfg.Emptied = func() { // stored like an operator's act, so that it outlasts this leader
		s.events.add(event{Type: "budgets_emptied", Reason: "recent grants may be lost; permitd refill --all fills the quotas", act: true})
	}
	e, err := engine.Open(cfg)
	if err != nil {
		s.leaseLog.Close(context.Background())
		return err
	}
	s.engine = e
	s.auth.Engine = e
	if s.cfg.Tokens != nil {
		s.auth.Tokens = &s.cfg.Tokens.entries
	}
	close(s.opened)
	return nil
}

// Ready returns nil once the server can grant permits. When ctx ends before that, the error says what is missing.
func (s *Server) Ready(ctx context.Context) error {
	if err := s.engine.Ready(ctx); err != nil {
		return err
	}
	select {
	case <-s.led:
		return nil
	default:
	}
	select {
	case <-s.led:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: the policies are being read", engine.ErrNoLeader)
	}
}

// firstAcceptMax is how long connections wait in the backlog for the engine, which cannot check leases or places without a leader.
const firstAcceptMax = 500 * time.Millisecond

// Serve accepts connections until Shutdown, and then returns nil. It closes the listener.
func (s *Server) Serve(l net.Listener) error {
	starting, cancel := context.WithTimeout(s.ctx, firstAcceptMax)
	_ = s.engine.Ready(starting) // /readyz tells what is wrong
	cancel()
	l = s.gate.Listener(l)
	if s.cfg.TLS != nil {
		l = tls.NewListener(l, s.linkTLS.config(s.cfg.TLS))
	}
	if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// tick does what is due every second.
func (s *Server) tick() {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	var o observer
	warned := map[string]time.Time{}
	for {
		select {
		case now := <-ticker.C:
			s.tickChannels(now)
			s.observe(&o, now)
			s.warnOfOverload(warned, now)
		case <-s.ctx.Done():
			return
		}
	}
}

// handler answers a request of a principal. An error that it returns is answered as a problem.
type handler func(w http.ResponseWriter, r *http.Request, who *principal) error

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

// pathValue decodes a part of the path, unless Echo has. Echo leaves it escaped if the path contains escapes that were not necessary, and
// team:db and team%3Adb would be two semaphores.
func pathValue(r *http.Request, part string) (string, error) {
	if r.URL.RawPath == "" {
		return part, nil
	}
	value, err := url.PathUnescape(part)
	if err != nil {
		return "", badRequest("", "the path has an invalid escape; %% is written %%25")
	}
	return value, nil
}
