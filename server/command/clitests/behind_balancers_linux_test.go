package clitests

// These tests are about the connections between a shipped balancer and its servers. A balancer that reuses none runs
// out of ports, and one that keeps them for long sends requests to a dead machine.

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/permitd/permitd/engine/testenv"
)

// Whoever closes a TCP connection first blocks its port for a minute. So a balancer that closes a connection after each
// call runs out of ports at a few hundred calls a second. Linux reuses such ports on loopback, so the test counts them.
func TestTheShippedBalancersBlockFewPortsUnderSteadyCalls(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "nginx", "haproxy")
	const callers, callsEach = 20, 100
	const blockedMax = callers * callsEach / 4
	for name, start := range map[string]func(*testing.T, string) string{
		"nginx.conf":   startShippedNginx,
		"operating.md": startNginxOfTheManualWithUpstream,
		"haproxy.cfg":  startShippedHAProxy,
	} {
		for callerKind, idleConnections := range map[string]int{"kept connections": callers, "one call each": -1} {
			t.Run(name+"/"+callerKind, func(t *testing.T) {
				t.Parallel()
				server := strings.TrimPrefix(serve(t, "--data", inMemory), "http://")
				url := start(t, server)
				awaitBalancer(t, url)
				// Without idle connections, the client hangs up after each call, as curl does.
				transport := &http.Transport{MaxIdleConnsPerHost: idleConnections}
				defer transport.CloseIdleConnections()
				client := &http.Client{Transport: transport, Timeout: testenv.Patience}
				before := blockedPorts(t, server)

				callTogether(t, client, url+"/v1/semaphores/db/acquire?limit=9999&ttl=1h", callers, callsEach)

				if blocked := blockedPorts(t, server) - before; blocked > blockedMax {
					t.Errorf("%d calls blocked %d ports, want at most %d", callers*callsEach, blocked, blockedMax)
				}
			})
		}
	}
}

// startNginxOfTheManualWithUpstream does what the manual says for a server on another machine.
func startNginxOfTheManualWithUpstream(t *testing.T, server string) string {
	upstream, _, _ := strings.Cut(readFile(t, "../../../deploy/nginx.conf"), "\nserver {")
	site := strings.Replace(nginxSiteOfTheManual(t), "127.0.0.1:7707", "permitd", 1)
	return startNginx(t, upstream+site, server) + "/permitd"
}

// blockedPorts counts the connections to an IPv4 address that are in the state TIME_WAIT at the side that dialed.
func blockedPorts(t *testing.T, address string) (count int) {
	const timeWait = "06"
	port := fmt.Sprintf(":%04X", netip.MustParseAddrPort(address).Port())
	for line := range strings.Lines(readFile(t, "/proc/net/tcp")) {
		fields := strings.Fields(line)
		remote, state := fields[2], fields[3]
		if strings.HasSuffix(remote, port) && state == timeWait {
			count++
		}
	}
	return count
}

// A request over a connection to a dead machine hangs, whereas a new connection times out after a second and goes to
// the other machine. So nginx must drop its idle connections soon.
func TestNginxAvoidsADeadMachineAfterAMoment(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "nginx")
	const callers = 20
	dying, surviving := startMachine(t), startMachine(t)
	config := strings.Replace(readFile(t, "../../../deploy/nginx.conf"), "10.0.0.1:7707", dying.address, 1)
	url := startNginx(t, config, surviving.address)
	awaitBalancer(t, url)
	callTogether(t, testenv.HTTP, url, callers, 5)

	dying.die(t)
	time.Sleep(time.Second) // The length of the moment is what is tested.

	callTogether(t, testenv.HTTP, url, callers, 1)
}

// machine is a mock server that answers every request with 200 until it dies.
type machine struct {
	address string
	// sockets has the listener and its connections as keys.
	sockets sync.Map
}

func startMachine(t *testing.T) *machine {
	var plainTCP net.ListenConfig
	plainTCP.SetMultipathTCP(false) // A socket of Multipath TCP takes no filter.
	listener, err := plainTCP.Listen(t.Context(), "tcp", "127.0.0.1:0")
	testenv.NoError(t, err)
	m := &machine{address: listener.Addr().String()}
	m.sockets.Store(listener, true)
	mock := &httptest.Server{Listener: listener, Config: &http.Server{
		Handler:   http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
		ConnState: func(conn net.Conn, _ http.ConnState) { m.sockets.Store(conn, true) },
	}}
	mock.Start()
	t.Cleanup(mock.Close)
	return m
}

// die lets the machine's sockets drop all packets from now on, so it neither answers nor refuses anything.
func (m *machine) die(t *testing.T) {
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	for socket := range m.sockets.Range {
		raw, err := socket.(syscall.Conn).SyscallConn()
		testenv.NoError(t, err)
		// Control fails only for a connection that is already closed.
		_ = raw.Control(func(fd uintptr) {
			err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
		})
		testenv.NoError(t, err)
	}
}

// callTogether lets each caller post to url several times in turn. Every call must get 200.
func callTogether(t *testing.T, client *http.Client, url string, callers, callsEach int) {
	var calls sync.WaitGroup
	for range callers {
		calls.Go(func() {
			for range callsEach {
				response, err := client.Post(url, "", nil)
				if err != nil {
					t.Errorf("got %v, want 200", err)
					return
				}
				body, err := io.ReadAll(response.Body)
				_ = response.Body.Close()
				if err != nil || response.StatusCode != http.StatusOK {
					t.Errorf("got %s %s (%v), want 200", response.Status, body, err)
					return
				}
			}
		})
	}
	calls.Wait()
}
