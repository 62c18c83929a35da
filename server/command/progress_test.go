//go:build unix

package command

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/deploy/testenv"
)

func TestRunWithoutAServerShowsTheCauseFirst(t *testing.T) {
	t.Parallel()
	address := testenv.Address(t)
	w := openWindow(t, "run", "exports", "--wait", "3s", "--url", "http://"+address, "--", "true")
	got := testenv.AwaitText(t, "connection refused", w.text)
	if want := "\x1b[?7lconnection refused by " + address + " · waiting for exports"; !strings.Contains(got, want) {
		t.Errorf("got %q, want %q in it", got, want)
	}
}

func TestARefusedConnectionIsNotCalledATimeout(t *testing.T) {
	t.Parallel()
	w := openWindow(t, "run", "exports", "--wait", "0", "--url", "http://"+testenv.Address(t), "--", "true")
	if got := testenv.AwaitText(t, "dial tcp", w.text); strings.Contains(got, "in time") {
		t.Errorf("got %q, want only the refused connection", got)
	}
}

func TestOnlyTheDefaultAddressGetsTheHintToServe(t *testing.T) {
	t.Parallel()
	for address, want := range map[string]bool{listenDefault: true, "127.0.0.1:7708": false} {
		err := fmt.Errorf("cannot reach it: %w", &net.OpError{
			Op:   "dial",
			Addr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)),
			Err:  os.NewSyscallError("connect", syscall.ECONNREFUSED),
		})
		for _, got := range []string{errorText(newLs(), nil, err), connectionFailure(err)} {
			if strings.Contains(got, "`permitd serve`") != want {
				t.Errorf("%s: got %q, want the hint: %v", address, got, want)
			}
		}
	}
}

func TestOtherConnectionFailuresBeginWithTheirCause(t *testing.T) {
	t.Parallel()
	address := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(listenDefault))
	for want, err := range map[string]*net.OpError{
		"no such host: permitd.invalid": {Err: &net.DNSError{Err: "no such host", Name: "permitd.invalid"}},
		"i/o timeout at 127.0.0.1:7707": {Err: os.ErrDeadlineExceeded, Addr: address},
	} {
		if got := connectionFailure(fmt.Errorf("cannot reach it: %w", err)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
