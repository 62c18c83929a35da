package conformance

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/deploy/internal/relay"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// token may do everything on a server with the tokensFile.
const token = "token-of-the-conformance-suite"

// operateToken has only the scope operate.
const operateToken = "token-that-may-not-read"

func tokensFile(t *testing.T) string {
	const lines = "- {name: anna, sha256: %x, scopes: [lease, read, operate]}\n" +
		"- {name: olga, sha256: %x, scopes: [operate]}\n"
	content := fmt.Sprintf(lines, sha256.Sum256([]byte(token)), sha256.Sum256([]byte(operateToken)))
	return testenv.TempFile(t, content)
}

// pinnedCertificate has a chain and its key in PEM, and the hash of the public key.
type pinnedCertificate struct {
	cert, key []byte
	pin       string
}

// certificate is for the loopback addresses, and is followed by the one that signed it. Chromium trusts it by its pin.
var certificate = func() (c pinnedCertificate) {
	ca, leaf := newChain("test CA", 1, &x509.Certificate{
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{{127, 0, 0, 1}, {127, 0, 0, 2}},
	})
	c.cert = slices.Concat(leaf.CertPEM, ca.CertPEM)
	c.key = leaf.KeyPEM
	pin := sha256.Sum256(leaf.TLS.Leaf.RawSubjectPublicKeyInfo)
	c.pin = base64.StdEncoding.EncodeToString(pin[:])
	return c
}()

// newChain returns a new CA, and a certificate that it has issued for the hosts of template. Both are valid for a day.
func newChain(caName string, caKeyID byte, template *x509.Certificate) (ca, leaf *testenv.Certificate) {
	template.Subject = pkix.Name{CommonName: "permitd"}
	template.NotBefore = time.Now().Add(-time.Hour)
	template.NotAfter = time.Now().Add(24 * time.Hour)
	ca = testenv.NewCertificate(&x509.Certificate{
		Subject: pkix.Name{CommonName: caName}, SubjectKeyId: []byte{caKeyID},
		NotBefore: template.NotBefore, NotAfter: template.NotAfter,
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, nil)
	return ca, testenv.NewCertificate(template, ca)
}

func trusting(ca []byte) *tls.Config {
	cfg := &tls.Config{RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM(ca)
	return cfg
}

// startSecure starts a server that needs TLS and the token.
func startSecure(t *testing.T) (s *permitd, ca string) {
	ca = testenv.TempFile(t, certificate.cert)
	key := testenv.TempFile(t, certificate.key)
	operator := client.Config{URL: "https://", Token: token, TLS: trusting(certificate.cert)}
	flags := []string{"--data", t.TempDir(), "--tokens", tokensFile(t), "--tls-cert", ca, "--tls-key", key}
	return startFor(t, serverProgram(t), operator, flags...), ca
}

// deadURL refuses connections.
func deadURL(t *testing.T) string { return "http://" + address(t) }

// link is a faulty network between clients and a server.
type link struct {
	relay *relay.Relay
	url   string
	// latency delays each direction.
	latency time.Duration
	// accepted counts the connections of clients, also the refused ones.
	accepted atomic.Int64
	// silenced is how many of the first connections lose everything, even their end.
	silenced atomic.Int64

	dropRequests, dropAnswers atomic.Bool
	// stalls keeps what a client sends after the welcome until deliver is called. The server never sees it hang up.
	stalls atomic.Bool
	// hangUp ends one connection right after the next thing that the server says.
	hangUp atomic.Bool

	mu      sync.Mutex
	stalled map[net.Conn][]byte // by the connection to the server
	answers []byte              // everything that the server has said
}

func (p *permitd) link(latency time.Duration) *link {
	listener := listen(p.t)
	scheme, server, _ := strings.Cut(p.url, "://")
	l := &link{url: scheme + "://" + listener.Addr().String(), latency: latency, stalled: map[net.Conn][]byte{}}
	l.relay = relay.New(server, func(_, addr string) (net.Conn, error) { return dial(p.t, addr) })
	stop := relay.Accept(listener, func(client net.Conn) {
		number := l.accepted.Add(1)
		isSilent := func() bool { return number <= l.silenced.Load() }
		var welcomed atomic.Bool
		l.relay.Carry(client,
			func(server net.Conn) { l.copyRequests(&lossyConn{server, isSilent}, client, &welcomed) },
			func(server net.Conn) { l.copyAnswers(&lossyConn{client, isSilent}, server, &welcomed) })
	})
	p.t.Cleanup(func() {
		l.cut()
		stop()
	})
	return l
}

// lossyConn passes on neither writes nor its end while it is silent.
type lossyConn struct {
	net.Conn
	isSilent func() bool
}

func (c *lossyConn) Write(data []byte) (int, error) {
	if c.isSilent() {
		return len(data), nil
	}
	return c.Conn.Write(data)
}

func (c *lossyConn) Close() error {
	if c.isSilent() {
		return nil
	}
	return c.Conn.Close()
}

func (l *link) copyRequests(server, client net.Conn, welcomed *atomic.Bool) {
	const closeFrame = 0x80 | websocket.CloseMessage // its first byte
	buffer := make([]byte, 32<<10)
	for n, err := client.Read(buffer); err == nil; n, err = client.Read(buffer) {
		time.Sleep(l.latency)
		if l.stalls.Load() && welcomed.Load() {
			l.mu.Lock()
			if buffer[0] != closeFrame {
				l.stalled[server] = append(l.stalled[server], buffer[:n]...)
			}
			l.mu.Unlock()
		} else if !l.dropRequests.Load() {
			_, _ = server.Write(buffer[:n]) // its reader notices
		}
	}
	if !l.dropRequests.Load() && !l.stalls.Load() {
		_ = server.Close()
	}
}

func (l *link) copyAnswers(client, server net.Conn, welcomed *atomic.Bool) {
	buffer := make([]byte, 32<<10)
	for n, err := server.Read(buffer); err == nil; n, err = server.Read(buffer) {
		time.Sleep(l.latency)
		if bytes.Contains(buffer[:n], []byte(`"welcome"`)) {
			welcomed.Store(true)
		}
		l.mu.Lock()
		l.answers = append(l.answers, buffer[:n]...)
		l.mu.Unlock()
		isLast := l.hangUp.Swap(false) // Once the client has this answer, the test may set hangUp for the next one.
		if !l.dropAnswers.Load() {
			_, _ = client.Write(buffer[:n]) // its reader notices
		}
		if isLast {
			break
		}
	}
	if !l.dropAnswers.Load() {
		_ = client.Close()
	}
}

// count returns how many messages of a type the server has sent. It sees none through TLS.
func (l *link) count(messageType string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Count(l.answers, []byte(`"type":"`+messageType+`"`))
}

// awaitSent waits until the server has sent n messages of these types.
func (l *link) awaitSent(t *testing.T, n int, messageTypes ...string) {
	t.Helper()
	testenv.Await(t, fmt.Sprint("the server has sent ", n, " of ", messageTypes), func() (string, bool) {
		sent := 0
		for _, messageType := range messageTypes {
			sent += l.count(messageType)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		return strconv.Quote(string(l.answers[max(0, len(l.answers)-1000):])), sent >= n
	})
}

// A client's frames are masked, so only their size in bytes tells these messages from a ping.
const (
	acquireSizeMin = 120
	releaseSizeMin = 70
)

// awaitStalled waits until more than so many bytes of one connection are kept.
func (l *link) awaitStalled(t *testing.T, size int) {
	t.Helper()
	testenv.Await(t, "a call is stalled", func() (sizes []int, _ bool) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, data := range l.stalled {
			sizes = append(sizes, len(data))
		}
		return sizes, len(sizes) > 0 && slices.Max(sizes) > size
	})
}

// deliver passes on what was stalled.
func (l *link) deliver() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for server, data := range l.stalled {
		_, _ = server.Write(data) // its reader notices
	}
	clear(l.stalled)
}

// reset ends all connections.
func (l *link) reset() { l.relay.Reset() }

// refuse ends new connections, and leaves the present ones alone.
func (l *link) refuse() { l.relay.Refuse() }

// cut ends all connections and refuses new ones.
func (l *link) cut() { l.relay.Cut() }

// silence loses everything, and closes nothing.
func (l *link) silence() {
	l.dropRequests.Store(true)
	l.dropAnswers.Store(true)
}

// silencePresent silences the present connections, as a NAT does that has forgotten them. New connections work.
func (l *link) silencePresent() { l.silenced.Store(l.accepted.Load()) }

// restore lets new connections work after a cut.
func (l *link) restore() {
	l.dropRequests.Store(false)
	l.dropAnswers.Store(false)
	l.relay.Restore()
}

type message = map[string]any

// fakeServer answers each message but pings by the function. It hangs up after an answer with "last".
func fakeServer(t *testing.T, answer func(message) message) (url string) {
	return scriptedServer(t, func(p *peer) {
		for reply := welcome(); p.ws.WriteJSON(reply) == nil; {
			var m message
			if p.ws.ReadJSON(&m) != nil || reply["last"] == true {
				return
			}
			reply = message{"type": "pong"}
			if m["type"] != "ping" {
				reply = answer(m)
			}
			reply["ref"] = m["ref"]
		}
	})
}
