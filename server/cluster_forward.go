package server

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"sync"
	"time"
	"unicode/utf8"

	"go.opentelemetry.io/otel/propagation"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/resend"
)

// Only the leader has the state, so this file makes the other replicas reverse proxies for it. A forwarded request
// names its user in a header that is signed with the cluster's secret. Acquires, renewals and releases are not
// forwarded here: the engine sends them over one connection to replicaPath (cluster_link.go).

const (
	replicaPath = "/v1/replica"
	// replicaMessageBytesMax is the largest message between replicas, in bytes. After a change of leader, 100,000
	// clients may ask at once.
	replicaMessageBytesMax = 64 << 20
	// replicaSilenceTimeout is the timeout of a read or write between replicas. The engine asks for the clock every
	// second.
	replicaSilenceTimeout = 5 * time.Second
	replicaDialTimeout    = 3 * time.Second
	// forwardIdleTimeout is how long a connection to the leader is kept for the next request. It is short, because a
	// firewall may forget the connection, and a change that is sent into it cannot be repeated.
	forwardIdleTimeout = 3 * time.Second
	// forwardRetryAfter is how long a read on a reused connection may go unanswered before it is sent again.
	forwardRetryAfter = 3 * time.Second
)

// proxy forwards requests to one leader. announced is the address and fingerprint that this leader wrote to the nodes.
type proxy struct {
	announced string
	reverse   *httputil.ReverseProxy
	transport *http.Transport
}

// proxies keeps the proxy for the latest leader.
type proxies struct {
	// mu guards last.
	mu sync.Mutex
	// last is nil until a request is forwarded.
	last *proxy
}

// forLeader returns the proxy for a leader. Only requests under way still use the previous one.
func (p *proxies) forLeader(announced string, s *Server) (*proxy, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.last != nil && p.last.announced == announced {
		return p.last, nil
	}
	a, at, err := readAnnouncement(announced)
	if err != nil {
		return nil, err
	}
	if p.last != nil {
		p.last.transport.CloseIdleConnections()
	}
	p.last = s.newProxy(announced, a, at)
	return p.last, nil
}

// newProxy returns a proxy that forwards to the leader at the URL at. a is what readAnnouncement made of announced.
func (s *Server) newProxy(announced string, a announcement, at *url.URL) *proxy {
	transport := &http.Transport{
		TLSClientConfig:     a.client(),
		MaxIdleConnsPerHost: 100,
		IdleConnTimeout:     forwardIdleTimeout,
		DialContext:         s.dialReplica,
	}
	reverse := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.RawQuery = r.In.URL.RawQuery // ReverseProxy has dropped the parameters that it cannot parse.
			r.SetURL(at)
			who := r.In.Context().Value(principalKey{}).(*principal) // made by forward for this request
			r.Out.Header.Set(forwardedHeader, s.signRequest(who, r.Out.Method+" "+r.Out.URL.RequestURI()))
			resend.Prevent(r.Out.Header) // Otherwise a refill could be applied twice.
			if r.Out.Body != nil {
				r.Out.Body = forwardedBody{ReadCloser: r.Out.Body}
			} else if r.Out.Method == http.MethodGet || r.Out.Method == http.MethodHead {
				r.Out = retryIfSilent(r.Out, transport)
			}
		},
		ModifyResponse: func(r *http.Response) error {
			if r.StatusCode == http.StatusUnauthorized { // the client's token was accepted here
				return errSignatureRefused
			}
			for _, name := range []string{"Cache-Control", "X-Content-Type-Options", "X-Request-Id"} {
				r.Header.Del(name) // This replica has set its own.
			}
			return checkPathKnown(r)
		},
		Transport: transport,
		ErrorLog:  s.http.ErrorLog,
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if errors.Is(err, errBodyBrokeOff) {
				s.fail(w, r, incompleteBody())
				return
			}
			if errors.Is(err, errLeaderLacksPath) {
				s.fail(w, r, newProblem(kindNotFound, "%v", err))
				return
			}
			if !errors.Is(err, errLeaderChanged) && !errors.Is(err, errSignatureRefused) {
				err = fmt.Errorf("the leader at %s cannot be reached: %w", a.URL, err)
			}
			s.fail(w, r, newProblem(kindNoLeader, "%v", err))
		},
	}
	return &proxy{announced: announced, reverse: reverse, transport: transport}
}

// retryIfSilent returns a copy of a read that survives a firewall's forgetting the idle connections. If the read gets
// such a connection, and no answer begins within forwardRetryAfter, that connection and all idle ones are closed.
// net/http then repeats the read by itself. The second attempt has no time limit, because the leader may just be slow.
func retryIfSilent(read *http.Request, transport *http.Transport) *http.Request {
	var timer *time.Timer
	return read.WithContext(httptrace.WithClientTrace(read.Context(), &httptrace.ClientTrace{
		GotConn: func(got httptrace.GotConnInfo) {
			if got.Reused && timer == nil {
				timer = time.AfterFunc(forwardRetryAfter, func() {
					transport.CloseIdleConnections()
					_ = got.Conn.Close() // It may have broken already.
				})
			}
		},
		GotFirstResponseByte: func() {
			if timer != nil {
				timer.Stop()
			}
		},
	}))
}

// signRequest returns a signature of who that is valid only for request, which is a method and a URI. It signs their
// hash only if their text cannot work, because a leader before 0.12 accepts no hash.
func (s *Server) signRequest(who *principal, request string) string {
	who.For = request
	signed, _ := s.auth.Sign(who, "forward")            // Without a secret it is empty, and the leader refuses it.
	if auth.Fits(signed) && utf8.ValidString(request) { // JSON would replace invalid UTF-8.
		return signed
	}
	who.For = requestHash(request)
	signed, _ = s.auth.Sign(who, "forward")
	return signed
}

func requestHash(request string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(request))) }

// forwardedBody marks the errors of a client's body, so that they are not blamed on the leader.
type forwardedBody struct{ io.ReadCloser }

func (b forwardedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		return n, errBodyBrokeOff
	}
	return n, err
}

// checkPathKnown returns errLeaderLacksPath if the leader answers that it has no such route. This replica has, or it
// would not have asked.
func checkPathKnown(r *http.Response) error {
	if r.StatusCode != http.StatusNotFound {
		return nil
	}
	text, err := io.ReadAll(r.Body)
	_ = r.Body.Close() // It has been read to its end.
	r.Body = io.NopCloser(bytes.NewReader(text))
	if bytes.Contains(text, []byte(`"kind":"`+kindNotFound+`","detail":"path not found`)) {
		return errLeaderLacksPath
	}
	return err
}

func (p *proxies) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.last != nil {
		p.last.transport.CloseIdleConnections()
	}
}

// onLeader makes a handler run on the leader: other replicas forward the request.
func (s *Server) onLeader(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request, who *principal) error {
		leader, changed := s.engine.Leader()
		switch {
		case leader.Self:
			return h(w, r, who)
		case leader.ID == "", isForwarded(r): // a request is only forwarded once
			return s.noLeader()
		}
		return s.forward(w, r, who, leader, changed)
	}
}

var (
	errBodyBrokeOff     = errors.New("the client's body broke off")
	errLeaderLacksPath  = errors.New("the leader still runs an older release, which lacks this path; upgrade it")
	errLeaderChanged    = errors.New("the leader did not answer, and another replica is taking over; retry")
	errSignatureRefused = errors.New(
		"the leader has just replaced the signing secret, or the token is just expiring; retry")
)

// forward passes a request on as it came, with a signature that names who asks. It gives up when changed is closed: a
// leader whose machine has vanished never answers.
func (s *Server) forward(
	w http.ResponseWriter, r *http.Request, who *principal, leader engine.Leader, changed <-chan struct{},
) error {
	to, err := s.proxies.forLeader(leader.Announce, s)
	if err != nil {
		return newProblem(kindNoLeader, "%v", err)
	}
	// A client that closes its sending half still gets its answer, unless that is an endless event stream.
	ctx := r.Context()
	if !wantsEventStream(r) {
		ctx = context.WithoutCancel(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-changed:
			cancel(errLeaderChanged)
		case <-s.ctx.Done():
			cancel(engine.ErrClosed)
		case <-ctx.Done():
		}
	}()
	sender := *who
	sender.Address = s.addressOf(r, who)
	r = r.WithContext(withPrincipal(ctx, &sender))
	r.Header.Set("X-Request-Id", w.Header().Get("X-Request-Id"))
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(r.Header)) // nothing, without a span
	// ReverseProxy would drop the headers that Connection names, which the leader obeys when it is asked directly.
	r.Header.Del("Connection")
	// After passing on the leader's 100 Continue, it would clear the headers that this replica has set, as for CORS.
	r.Header.Del("Expect")
	to.reverse.ServeHTTP(w, r)
	return nil
}
