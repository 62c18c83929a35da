package server

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/websocket"
	"go.opentelemetry.io/otel/propagation"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/admission"
)

// A replica that does not lead passes requests on to the leader. Requests about leases go over one connection, which the engine uses
// (replicaPath), and all others are forwarded as they came. Both are signed with the cluster's secret.
const (
	replicaPath    = "/v1/replica"
	replicaMessage = 64 << 20        // bytes; 100,000 clients may ask at once after a change of leader
	replicaSilence = 5 * time.Second // the engine asks for the clock every second
	replicaDial    = 3 * time.Second
	forwardIdle    = 5 * time.Minute
)

// dialReplica connects to another replica. The connection fails soon after the machine at its other end has vanished.
func (s *Server) dialReplica(ctx context.Context, network, address string) (net.Conn, error) {
	if s.cfg.DialReplica != nil {
		return s.cfg.DialReplica(ctx, network, address)
	}
	dialer := net.Dialer{Timeout: replicaDial}
	c, err := dialer.DialContext(ctx, network, address)
	if err == nil {
		admission.LimitSilence(c)
	}
	return c, err
}

// announcement is what a leader writes to the nodes, so that other replicas can reach it.
type announcement struct {
	URL         string
	Fingerprint string // SHA-256 of the certificate for replicas, if it serves over TLS
}

func (s *Server) announcement() string {
	address := s.cfg.Advertise
	if s.cfg.AdvertiseFunc != nil {
		address = s.cfg.AdvertiseFunc()
	}
	if s.linkTLS != nil {
		return "https://" + address + " " + s.linkTLS.fingerprint
	}
	return "http://" + address
}

func readAnnouncement(text string) (a announcement, at *url.URL, err error) {
	a.URL, a.Fingerprint, _ = strings.Cut(text, " ")
	at, err = url.Parse(a.URL)
	if err != nil || at.Host == "" {
		return a, nil, fmt.Errorf("the leader's address is not known: %q", text)
	}
	return a, at, nil
}

// addressIn returns the URL in an announcement; "" if there is none.
func addressIn(text string) string {
	a, _, _ := readAnnouncement(text)
	return a.URL
}

// linkName is the server name with which replicas ask for the certificate that is meant for them.
const linkName = "replica.permitd.internal"

// linkCertificate is the certificate for other replicas. It is made anew for each process, so that the one for clients can be replaced
// at any time.
type linkCertificate struct {
	certificate tls.Certificate
	fingerprint string
}

func newLinkCertificate() (*linkCertificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{linkName}, NotAfter: time.Now().AddDate(100, 0, 0)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	return &linkCertificate{tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, fingerprintOf(der)}, err
}

func fingerprintOf(der []byte) string {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:])
}

// config returns a configuration that shows this certificate to replicas, and that of own to everyone else. It only allows HTTP/1.1.
func (c *linkCertificate) config(own *tls.Config) *tls.Config {
	own = own.Clone()
	own.NextProtos = []string{"http/1.1"}
	links := &tls.Config{Certificates: []tls.Certificate{c.certificate}, NextProtos: own.NextProtos, MinVersion: tls.VersionTLS13}
	own.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if hello.ServerName == linkName {
			return links, nil
		}
		return nil, nil // own
	}
	return own
}

// client trusts only the certificate that has the leader's fingerprint.
func (a *announcement) client() *tls.Config {
	return &tls.Config{
		ServerName: linkName, MinVersion: tls.VersionTLS13,
		InsecureSkipVerify: true, // VerifyConnection does it
		VerifyConnection: func(state tls.ConnectionState) error {
			if fingerprintOf(state.PeerCertificates[0].Raw) != a.Fingerprint {
				return errors.New("the certificate of the server at the leader's address is not the leader's")
			}
			return nil
		},
	}
}

// proxy forwards requests to one leader.
type proxy struct {
	announced string
	reverse   *httputil.ReverseProxy
	transport *http.Transport
}

type proxies struct {
	mu   sync.Mutex // guards last
	last *proxy     // nil: none yet
}

// to returns the proxy for a leader. Only requests under way still use the previous one.
func (p *proxies) to(announced string, s *Server) (*proxy, error) {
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
	transport := &http.Transport{TLSClientConfig: a.client(), MaxIdleConnsPerHost: 100, IdleConnTimeout: forwardIdle, DialContext: s.dialReplica}
	p.last = &proxy{announced, &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(at)
			who := r.In.Context().Value(asker{}).(*principal) // made by forward for this request
			who.For = r.Out.Method + " " + r.Out.URL.RequestURI()
			signed, _ := s.auth.Sign(who, "forward") // without a secret the leader refuses it
			r.Out.Header.Set(forwardedHeader, signed)
		},
		ModifyResponse: func(r *http.Response) error {
			if r.StatusCode == http.StatusUnauthorized { // the client's token was accepted here
				return errSignatureRefused
			}
			return checkPathKnown(r)
		},
		Transport: transport,
		ErrorLog:  s.http.ErrorLog,
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if errors.Is(err, errLeaderLacksPath) {
				s.fail(w, r, newProblem(kindNotFound, "%v", err))
				return
			}
			if !errors.Is(err, errLeaderChanged) && !errors.Is(err, errSignatureRefused) {
				err = fmt.Errorf("the leader at %s cannot be reached: %w", a.URL, err)
			}
			s.fail(w, r, newProblem(kindNoLeader, "%v", err))
		},
	}, transport}
	return p.last, nil
}

// checkPathKnown returns errLeaderLacksPath if the leader answers that it has no such route. This replica has, or it would not have asked.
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
		case leader.ID == "", forwarded(r): // a request is only forwarded once
			return s.noLeader()
		}
		return s.forward(w, r, who, leader, changed)
	}
}

var (
	errLeaderLacksPath  = errors.New("the leader still runs an older release, which lacks this path; upgrade it")
	errLeaderChanged    = errors.New("the leader did not answer, and another replica is taking over; retry")
	errSignatureRefused = errors.New("the leader has just replaced the signing secret, or the token is just expiring; retry")
)

// forward passes a request on as it came, with a signature that says who asks. It gives up when changed is closed: a leader whose
// machine has vanished never answers.
func (s *Server) forward(w http.ResponseWriter, r *http.Request, who *principal, leader engine.Leader, changed <-chan struct{}) error {
	to, err := s.proxies.to(leader.Announce, s)
	if err != nil {
		return newProblem(kindNoLeader, "%v", err)
	}
	// A client that closes its sending half still gets its answer, except to what streams for ever.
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
	r = r.WithContext(as(ctx, &sender))
	r.Header.Set("X-Request-Id", w.Header().Get("X-Request-Id"))
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(r.Header)) // nothing, without a span
	for _, name := range []string{"Cache-Control", "X-Content-Type-Options", "X-Request-Id", "Vary"} {
		w.Header().Del(name) // the leader's are added
	}
	to.reverse.ServeHTTP(w, r)
	return nil
}

// dial connects the engine to the leader: engine.Config.Dial.
func (s *Server) dial(ctx context.Context, announced string) (engine.Conn, error) {
	select {
	case <-s.opened:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	a, at, err := readAnnouncement(announced)
	if err != nil {
		return nil, err
	}
	signed, err := s.auth.Sign(&principal{Name: s.id, For: "GET " + replicaPath}, "forward")
	if err != nil {
		return nil, err
	}
	at.Scheme = map[string]string{"http": "ws", "https": "wss"}[at.Scheme]
	at.Path = replicaPath
	ctx, cancel := context.WithTimeout(ctx, replicaDial)
	defer cancel()
	keepOpen := func() bool { return true }
	defer func() { keepOpen() }()
	d := websocket.Dialer{TLSClientConfig: a.client(), NetDial: func(network, address string) (net.Conn, error) {
		c, err := s.dialReplica(ctx, network, address)
		if err == nil { // a frozen leader still accepts, and the handshake heeds only the deadline of ctx
			keepOpen = context.AfterFunc(ctx, func() { _ = c.Close() })
		}
		return c, err
	}}
	socket, response, err := d.DialContext(ctx, at.String(), http.Header{forwardedHeader: {signed}})
	if response != nil && errors.Is(err, websocket.ErrBadHandshake) {
		var text bytes.Buffer
		_, _ = text.ReadFrom(response.Body) // up to 1 KB; an error leaves a shorter text
		err = fmt.Errorf("the replica at %s answers %s: %s", a.URL, response.Status, text.Bytes())
	}
	if err != nil {
		return nil, err
	}
	return newLink(socket), nil
}

// serveReplica connects another replica to the engine.
func (s *Server) serveReplica(w http.ResponseWriter, r *http.Request, who *principal) error {
	if who.For != "GET "+replicaPath {
		return newProblem(kindForbidden, "this is for replicas of the cluster; clients use the paths in /openapi.json")
	}
	leader, _ := s.engine.Leader()
	if !leader.Self {
		return s.noLeader()
	}
	// Since the request was authenticated, this reign may have begun with a new secret. A replica must not join without that secret.
	if _, err := s.verifyForwarded(r); err != nil {
		return err
	}
	s.work.Add(1) // Shutdown waits for this request first, until it is upgraded
	defer s.work.Done()
	socket, err := s.upgrade(w, r)
	if err != nil {
		return err
	}
	if err := s.engine.ServeTerm(newLink(socket), who.Name, leader.Term); err != nil {
		s.log.Debug("the connection of a replica ended", "address", r.RemoteAddr, "error", err)
	}
	return nil
}

// link is a connection between two replicas.
type link struct{ socket *websocket.Conn }

func newLink(socket *websocket.Conn) link {
	socket.SetReadLimit(replicaMessage)
	return link{socket}
}

func (l link) Send(message []byte) error {
	if err := l.socket.SetWriteDeadline(time.Now().Add(replicaSilence)); err != nil {
		return err
	}
	return l.socket.WriteMessage(websocket.TextMessage, message)
}

func (l link) Receive() ([]byte, error) {
	if err := l.socket.SetReadDeadline(time.Now().Add(replicaSilence)); err != nil {
		return nil, err
	}
	_, message, err := l.socket.ReadMessage()
	return message, err
}

func (l link) Close() error { return l.socket.Close() }
