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
	"math/big"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/admission"
)

// This file connects a replica to the leader. The leader announces its address and its certificate on the nodes. Each
// other replica opens one WebSocket to that address, over which its engine sends all requests about leases.
// cluster_forward.go passes on the other requests.

// dialReplica connects to another replica. The connection fails soon after the machine at its other end has vanished.
func (s *Server) dialReplica(ctx context.Context, network, address string) (net.Conn, error) {
	if s.cfg.DialReplica != nil {
		return s.cfg.DialReplica(ctx, network, address)
	}
	dialer := net.Dialer{Timeout: replicaDialTimeout}
	c, err := dialer.DialContext(ctx, network, address)
	if err == nil {
		admission.LimitSilence(c)
	}
	return c, err
}

// announcement is what a leader writes to the nodes, so that other replicas can reach it.
type announcement struct {
	URL string
	// Fingerprint is the SHA-256 of the certificate for replicas, if the server uses TLS.
	Fingerprint string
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

// linkCertificate is the certificate for other replicas. It is made anew for each process, so that the one for clients
// can be replaced at any time.
type linkCertificate struct {
	certificate tls.Certificate
	fingerprint string
}

func newLinkCertificate() (*linkCertificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		DNSNames:     []string{linkName},
		NotAfter:     time.Now().AddDate(100, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	return &linkCertificate{tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, fingerprintOf(der)}, err
}

func fingerprintOf(der []byte) string {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:])
}

// config returns a copy of own that presents this certificate to replicas, and the certificate of own to everyone else.
// It only allows HTTP/1.1.
func (c *linkCertificate) config(own *tls.Config) *tls.Config {
	own = own.Clone()
	own.NextProtos = []string{"http/1.1"}
	links := &tls.Config{
		Certificates: []tls.Certificate{c.certificate},
		NextProtos:   own.NextProtos,
		MinVersion:   tls.VersionTLS13,
	}
	own.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if hello.ServerName == linkName {
			return links, nil
		}
		return nil, nil // own
	}
	return own
}

// client returns a TLS configuration that trusts only the certificate with the leader's fingerprint.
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
	ctx, cancel := context.WithTimeout(ctx, replicaDialTimeout)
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

func errOnlyForReplicas() error {
	return newProblem(kindForbidden, "this is for replicas of the cluster; clients use the paths in /openapi.json")
}

// serveReplica connects another replica to the engine.
func (s *Server) serveReplica(w http.ResponseWriter, r *http.Request, who *principal) error {
	if who.For != "GET "+replicaPath {
		return errOnlyForReplicas()
	}
	leader, _ := s.engine.Leader()
	if !leader.Self {
		return s.noLeader()
	}
	// Since the request was authenticated, this reign may have begun with a new secret. A replica must not join without
	// that secret.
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
	socket.SetReadLimit(replicaMessageBytesMax)
	return link{socket}
}

func (l link) Send(message []byte) error {
	if err := l.socket.SetWriteDeadline(time.Now().Add(replicaSilenceTimeout)); err != nil {
		return err
	}
	return l.socket.WriteMessage(websocket.TextMessage, message)
}

func (l link) Receive() ([]byte, error) {
	if err := l.socket.SetReadDeadline(time.Now().Add(replicaSilenceTimeout)); err != nil {
		return nil, err
	}
	_, message, err := l.socket.ReadMessage()
	return message, err
}

func (l link) Close() error { return l.socket.Close() }
