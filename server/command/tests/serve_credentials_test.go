//go:build unix

package tests

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

func TestTheLogSaysThatThePasswordOfRedisHasChanged(t *testing.T) {
	t.Parallel()
	node := redistest.Start(t, "--requirepass", "first-secret")
	log := &buffer{}
	server := process(t, "serve", "--listen", "127.0.0.1:0", "--redis", "redis://:first-secret@"+node.Addr)
	server.Stderr = log
	started(t, server)
	testenv.AwaitText(t, "msg=ready", log.String)
	node.Kill()
	node.Restart("--requirepass", "second-secret")
	warning := regexp.MustCompile(`level=WARN msg="node is still down".*wrong user or password`)
	text := testenv.Await(t, "a warning names the password", func() (string, bool) {
		return log.String(), warning.MatchString(log.String())
	})
	if strings.Contains(text, "-secret") {
		t.Errorf("the log shows a password: %s", text)
	}
}

func TestCertificatesThatExpireSoonAreInTheLogAndTheMetricsUntilTheyAreReplaced(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := newAuthority(t)
	expiry := time.Now().Add(time.Hour)
	cert, key := ca.issue(t, dir, expiry)
	log := &buffer{}
	address := testenv.Address(t)
	server := process(t, "serve", "--listen", address, "--redis", redistest.Start(t).Addr,
		"--tls-cert", cert, "--tls-key", key, "--redis-cert", cert, "--redis-key", key)
	server.Stderr = log
	started(t, server)
	https := trusting(t, ca)
	awaitMetrics := func(expiring int) {
		t.Helper()
		scrape := func() string { return textAt(https, "https://"+address+"/metrics") }
		for _, flag := range []string{"tls-cert", "redis-cert"} {
			const line = "permitd_certificate_%s{certificate=%q} %v\n"
			testenv.AwaitText(t, fmt.Sprintf(line, "expiry_timestamp_seconds", flag, float64(expiry.Unix())), scrape)
			testenv.AwaitText(t, fmt.Sprintf(line, "expiring", flag, expiring), scrape)
		}
	}
	awaitMetrics(1)
	testenv.AwaitText(t, `level=WARN msg="the certificate of --tls-cert expires soon`, log.String)
	testenv.AwaitText(t, `level=WARN msg="the certificate of --redis-cert expires soon`, log.String)
	awaitExit(t, 0, "health", "--url", "https://"+address, "--ca", write(t, dir+"/ca", ca.pem))
	expiry = time.Now().Add(24 * time.Hour)
	ca.issue(t, dir, expiry)
	awaitMetrics(0)
}

// authority is a CA.
type authority struct {
	tls.Certificate
	pem string
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	cert, key := certificate(t, t.TempDir())
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	return &authority{pair, readFile(t, cert)}
}

// issue writes a certificate for 127.0.0.1 that is one day old, and its key.
func (a *authority) issue(t *testing.T, dir string, expiry time.Time) (cert, key string) {
	t.Helper()
	public, private, _ := ed25519.GenerateKey(nil)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: "permitd"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: expiry,
	}, a.Leaf, public, a.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	pkcs8, _ := x509.MarshalPKCS8PrivateKey(private)
	key = write(t, dir+"/key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8})))
	return write(t, dir+"/cert", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))), key
}

// trusting returns an HTTP client that trusts only one CA.
func trusting(t *testing.T, a *authority) *http.Client {
	roots := x509.NewCertPool()
	roots.AddCert(a.Leaf)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: testenv.Patience}
}
