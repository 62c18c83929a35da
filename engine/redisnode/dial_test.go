package redisnode_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// Redis refuses a client by sending an error and hanging up. These tests check that the operator sees that reason.

// tlsPort returns an address, and the arguments with which Redis serves TLS there.
func tlsPort(t *testing.T, cert, key string) (addr string, args []string) {
	addr = testenv.Address(t)
	_, port, _ := net.SplitHostPort(addr)
	return addr, []string{
		"--tls-port", port, "--tls-auth-clients", "no", "--tls-cert-file", cert, "--tls-key-file", key,
	}
}

// Each Redis allows one client, and the connection that sets this limit stays open. Clients come and go, so the error
// must not be a quorum.ErrInvalidNode, which is for faults that only an operator can fix.
func TestAFullRedisSaysSoWithEachKindOfAddress(t *testing.T) {
	t.Parallel()
	cert, key := selfSignedCert(t)
	secure, tlsArgs := tlsPort(t, cert, key)
	server := redistest.Start(t, tlsArgs...)
	member := redistest.StartCluster(t, 1, 0)[0]
	sentinel := redistest.StartSentinels(t, server)[0]
	fullSentinel := redistest.StartSentinels(t, server, "maxclients 1")[0] // Its peers take that connection.
	for _, s := range []*redistest.Server{server, member} {
		testenv.NoError(t, adminClient(t, s).ConfigSet(t.Context(), "maxclients", "1").Err())
	}
	const full = "it refused the connection: ERR max number of clients"
	for addr, wantText := range map[string]string{
		server.Addr:                                       full,
		"redis://:secret@" + server.Addr + "/1":           full,
		"redis+cluster://" + member.Addr:                  full,
		"redis+sentinel://" + sentinel.Addr + "/main":     "its master " + server.Addr + ": " + full,
		"redis+sentinel://" + fullSentinel.Addr + "/main": fullSentinel.Addr + ": " + full,
		"rediss://" + secure:                              "as Redis does at its maxclients",
	} {
		err := awaitConnectError(t, newNode(t, redisnode.Config{Addr: addr, CA: cert}), wantText)
		if errors.Is(err, quorum.ErrInvalidNode) {
			t.Errorf("%s: got %v, want an error that may pass by itself", addr, err)
		}
	}
}

// refusingServer sends text to each client, and then hangs up. It uses TLS unless config is nil.
func refusingServer(t *testing.T, config *tls.Config, text string) (addr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testenv.NoError(t, err)
	if config != nil {
		l = tls.NewListener(l, config)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = io.WriteString(conn, text)
			_ = conn.Close()
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		serving.Wait()
	})
	return l.Addr().String()
}

// A real Redis in protected mode accepts clients on the same machine, so refusingServer sends its refusal instead. The
// error must leave out the long advice, and any password that Redis echoes.
func TestARefusalIsShownAndNotTakenForAProblemOfTLS(t *testing.T) {
	t.Parallel()
	cert, key := selfSignedCert(t)
	pair, err := tls.LoadX509KeyPair(cert, key)
	testenv.NoError(t, err)
	withClientCertificate := &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert}
	denied := "-DENIED Redis is running in protected mode. " + strings.Repeat("Here is more advice. ", 500) + "\r\n"
	const refused = "it refused the connection: "
	for _, test := range []struct {
		scheme     string
		config     *tls.Config
		sent, want string
	}{
		{"redis://", nil, denied, refused + "DENIED Redis is running in protected mode"},
		{"redis://:secret@", nil, denied, refused + "DENIED Redis is running in protected mode"},
		{"rediss://", withClientCertificate, denied, refused + "DENIED Redis is running in protected mode"},
		{"redis://", nil, "-ERR no upstream host\r\n", refused + "ERR no upstream host"},
		{
			"redis://:secret@", nil, "-ERR unknown command 'hello', with args beginning with: 'secret'\r\n",
			refused + "ERR unknown command 'hello'",
		},
		{"redis://", nil, "", "it closed the new connection; if it uses TLS, its address must begin with rediss://"},
	} {
		addr := test.scheme + refusingServer(t, test.config, test.sent)
		_, err := newNode(t, redisnode.Config{Addr: addr, CA: cert, Cert: cert, Key: key}).Connect(t.Context())
		if err == nil || err.Error() != test.want {
			t.Errorf("%s: got %v, want %s", addr, err, test.want)
		}
	}
}

// switchingDialer connects to address, whatever it is asked for.
type switchingDialer struct{ address string }

func (d *switchingDialer) DialContext(ctx context.Context, network, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, d.address)
}

// A process that is being killed may still accept a connection, and so may a proxy in front of a dead one.
func TestANodeThatHasAnsweredWithoutTLSGetsNoAdviceToUseIt(t *testing.T) {
	t.Parallel()
	dialer := &switchingDialer{redistest.Start(t).Addr}
	node := newNode(t, redisnode.Config{Addr: dialer.address, Dialer: dialer})
	conn, err := node.Connect(t.Context())
	testenv.NoError(t, err)
	_ = conn.Close()

	dialer.address = refusingServer(t, nil, "")
	_, err = node.Connect(t.Context())

	if want := "it closed the new connection"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}
