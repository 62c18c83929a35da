package servecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/permitd/permitd/engine/shellword"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/command/internal/cli"
)

const (
	// startQuorumTimeout is how long a server waits for a quorum before it announces its start without one.
	startQuorumTimeout = 3 * time.Second
	// notReadyLogInterval is how long a later check waits for a quorum before it logs the reason, if that has changed.
	notReadyLogInterval = time.Minute
	// quorumPollInterval is the time between two checks for a quorum.
	quorumPollInterval = time.Second
)

// waitUntilReady calls ready until it succeeds, and logs each new reason for which it fails. It returns false if ctx
// ends first.
func waitUntilReady(ctx context.Context, ready func(context.Context) error, log *slog.Logger) bool {
	logged := ""
	for timeout := startQuorumTimeout; ; timeout = notReadyLogInterval {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		// ready waits for a quorum, but fails at once if an operator must act, as for a missing right on Redis.
		err := ready(attempt)
		cancel()
		if err == nil {
			return true
		}
		if reason := err.Error(); reason != logged && ctx.Err() == nil {
			log.Warn("not ready", "error", reason)
			logged = reason
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(quorumPollInterval):
		}
	}
}

// logReady logs that the server is ready. On Redis it names the cluster, so that an operator can see if a server has
// joined the wrong one.
func (s *serveOptions) logReady(srv *server.Server, log *slog.Logger) {
	if len(s.redis) == 0 {
		log.Info("ready")
		return
	}
	log.Info("ready", "leader", srv.LeaderURL(), "prefix", cmp.Or(s.prefix, "permitd"))
}

// notifySystemd reports a state to a unit of type notify. Elsewhere it does nothing.
func notifySystemd(state string) { _, _ = daemon.SdNotify(false, state) }

// isInteractive reports whether a person watches a server with the embedded store on out, as a newcomer does.
func (s *serveOptions) isInteractive(out io.Writer) bool {
	return cli.IsTerminal(out) && len(s.redis) == 0 && s.logFormat == "text"
}

// announce prints the server's address, its store, and who may use it. It returns a command to try once the server is
// ready.
func (s *serveOptions) announce(stdout io.Writer, at net.Addr) (tryIt string) {
	scheme := "http"
	store := "in " + s.data
	access := "open to this machine"
	flags := ""
	if s.tlsCert != "" {
		scheme = "https"
	}
	switch {
	case len(s.redis) == 1:
		store = "on one Redis node"
	case len(s.redis) > 1:
		store = fmt.Sprintf("on %d Redis nodes", len(s.redis))
	case s.data == inMemory:
		store = "in memory"
	}
	switch {
	case s.tokens != "":
		access = "open to those with a token"
		flags = " --token-file FILE"
	case s.insecure:
		access = "open to everyone who can reach it"
	}
	url := fmt.Sprintf("%s://%s", scheme, localAddress(at))
	if url != "http://"+cli.ListenDefault {
		flags += " --url " + shellword.Quote(url)
	}
	if s.isInteractive(stdout) {
		fmt.Fprintf(stdout, "permitd %s on %s://%s, %s\n", s.version, scheme, at, access)
		fmt.Fprintf(stdout, "  Console  %s/\n  Manual   %[1]s/docs/\n  Data     %s\n", url, store)
	} else {
		fmt.Fprintf(stdout, "permitd %s on %s://%s, permits %s, %s\n", s.version, scheme, at, store, access)
	}
	// Windows has no permitd run.
	if runtime.GOOS == "windows" {
		return "Try it: permitd acquire backup --limit 1" + flags
	}
	return "Try it: " + programName() + " run backup --limit 1" + flags + " -- sleep 10"
}

// programName returns what to type in any directory to run permitd: its name if it is installed, or else its path.
// A program of another name may have embedded this package, and need not have the other commands.
func programName() string {
	path, _ := os.Executable() // It is "" after an error.
	if _, err := exec.LookPath("permitd"); err == nil || filepath.Base(path) != "permitd" {
		return "permitd"
	}
	return shellword.Quote(path)
}

// localAddress is an address at which programs on this machine reach a listener.
func localAddress(at net.Addr) string {
	tcp, ok := at.(*net.TCPAddr)
	if !ok || !tcp.IP.IsUnspecified() {
		return at.String()
	}
	return fmt.Sprintf("127.0.0.1:%d", tcp.Port)
}
