package cli

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
)

func TestOnlyTheDefaultAddressGetsTheHintToServe(t *testing.T) {
	t.Parallel()
	for address, want := range map[string]bool{ListenDefault: true, "127.0.0.1:7708": false} {
		err := fmt.Errorf("cannot reach it: %w", &net.OpError{
			Op:   "dial",
			Addr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)),
			Err:  os.NewSyscallError("connect", syscall.ECONNREFUSED),
		})
		for _, got := range []string{ErrorText(&cobra.Command{Use: "ls"}, nil, err), connectionFailure(err)} {
			if strings.Contains(got, "set PERMITD_URL, or start") != want ||
				strings.Contains(got, "permitd serve") != want {
				t.Errorf("%s: got %q, want the hint: %v", address, got, want)
			}
		}
		if got := connectionFailure(err); len(got) >= 80 {
			t.Errorf("%s: got %q, want it to fit a status line of 80 columns", address, got)
		}
	}
}

func TestOtherConnectionFailuresBeginWithTheirCause(t *testing.T) {
	t.Parallel()
	address := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(ListenDefault))
	for want, err := range map[string]*net.OpError{
		"no such host: permitd.invalid": {Err: &net.DNSError{Err: "no such host", Name: "permitd.invalid"}},
		"i/o timeout at 127.0.0.1:7707": {Err: os.ErrDeadlineExceeded, Addr: address},
	} {
		if got := connectionFailure(fmt.Errorf("cannot reach it: %w", err)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestTheHolderGetsOneLineWhateverItsName(t *testing.T) {
	t.Parallel()
	for holder, shown := range map[string]string{"nightly": "nightly", "a\nb\x1b[2J": `a\nb\x1b[2J`, "": "ops"} {
		err := &client.Problem{
			Kind:   "no_permit",
			HeldBy: client.HeldBy{ID: "7f", Holder: holder, Principal: "ops", AgeMS: 252_000},
		}
		got := ErrorText(&cobra.Command{Use: "run"}, nil, err)
		if want := "no_permit\nheld by " + shown + " for 4m12s"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestOnlyAnUntrustedCertificateGetsTheHintToPassItsCA(t *testing.T) {
	t.Parallel()
	cmd := &cobra.Command{Use: "ls"}
	cmd.Flags().String("ca", "", "")
	for name, c := range map[string]struct {
		cause    error
		wantHint bool
	}{
		"unknown authority":  {x509.UnknownAuthorityError{}, true},
		"untrusted on macOS": {errors.New("x509: certificate is not standards compliant"), true},
		"expired":            {x509.CertificateInvalidError{Reason: x509.Expired}, false},
		"wrong host":         {x509.HostnameError{Certificate: &x509.Certificate{}, Host: "db"}, false},
	} {
		got := ErrorText(cmd, nil, &tls.CertificateVerificationError{Err: c.cause})
		if strings.Contains(got, "--ca") != c.wantHint {
			t.Errorf("%s: got %q, want the hint: %v", name, got, c.wantHint)
		}
	}
}

func TestATakenPortNamesTheFlagThatChoosesAnother(t *testing.T) {
	t.Parallel()
	for cause, wantHint := range map[error]bool{syscall.EADDRINUSE: true, syscall.EACCES: false} {
		got := ListenError("--admin-listen", os.NewSyscallError("bind", cause)).Error()
		if strings.HasSuffix(got, "; choose another port with --admin-listen") != wantHint {
			t.Errorf("got %q, want the hint: %v", got, wantHint)
		}
	}
}
