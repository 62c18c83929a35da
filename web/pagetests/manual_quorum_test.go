package pagetests

import (
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests run the script of make quorum. The tutorial's transcript shows that a job survives its failover.
// r is a shell, in which r.mustRun runs a command with the manual's ports replaced by free ones. Its first argument is
// only a line number for failures. The servers have the ports 7707 and 7708, and the Redis nodes 6381 to 6383.

// expectNoListeners fails if a port of the quorum still accepts connections.
func (r *manualRunner) expectNoListeners() {
	r.t.Helper()
	for _, port := range []string{"7707", "7708", "6381", "6382", "6383"} {
		if conn, err := net.Dial("tcp", "127.0.0.1:"+r.ports[port]); err == nil {
			_ = conn.Close()
			r.t.Errorf("got a listener on the port for %s, want none", port)
		}
	}
}

func TestTheQuorumStopsWholeAndStartsAgainWithItsData(t *testing.T) {
	t.Parallel()
	testenv.Extended(t)
	for name, stop := range map[string]func(pid int) error{
		"SIGTERM": func(pid int) error { return syscall.Kill(pid, syscall.SIGTERM) },
		"Ctrl-C":  func(pid int) error { return syscall.Kill(-pid, syscall.SIGINT) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newReader(t, build(t))
			r.mustRun(0, "make quorum")
			r.mustRun(0, "permitd acquire db --limit 1 --ttl 1h --holder nightly")

			testenv.NoError(t, stop(r.server.Process.Pid))
			ended := make(chan error, 1)
			go func() { ended <- r.server.Wait() }()
			testenv.NoError(t, testenv.Receive(t, "the script ends", ended))
			r.server = nil

			r.expectNoListeners()
			r.mustRun(0, "make quorum")
			if got := r.mustRun(0, "permitd ps"); !strings.Contains(got, "nightly") {
				t.Errorf("after a second start, got the leases %q, want that of nightly", got)
			}
		})
	}
}

func TestTheCommandsThatTheQuorumPrintsWork(t *testing.T) {
	t.Parallel()
	testenv.Extended(t)
	r := newReader(t, build(t))
	printed := r.mustRun(0, "make quorum")
	r.mustRun(0, "await_nodes 3 && curl -fsS http://127.0.0.1:7707/leader")
	lineAfter := func(label string) string {
		_, rest, found := strings.Cut(printed, label)
		if !found {
			t.Fatalf("got\n%s\nwant %q in it", printed, label)
		}
		line, _, _ := strings.Cut(rest, "\n")
		return line
	}

	for _, label := range []string{"Use both servers", "Kill a node", "Kill the leader"} {
		r.mustRun(0, lineAfter(label))
	}
	r.mustRun(0, "permitd run db --limit 1 -- true && await_nodes 2 && curl -fsS http://127.0.0.1:7708/leader")
	r.mustRun(0, "curl -fsS "+strings.Fields(lineAfter("The console at"))[0])

	r.mustRun(0, lineAfter("Restart the node")+" >node.log & node_pid=$!")
	r.mustRun(0, lineAfter("Restart the server")+" >server.log 2>&1 & server_pid=$!")
	r.mustRun(0, "await_nodes 3 && await 'permitd run db --limit 1 --url http://127.0.0.1:7707 -- true'")

	r.mustRun(0, `kill "$server_pid" && wait "$server_pid" && kill "$node_pid" && wait "$node_pid"`)
	r.stopServer()
	r.expectNoListeners()
}

func TestTheQuorumLeavesAnotherRedisAlone(t *testing.T) {
	t.Parallel()
	testenv.Extended(t)
	testenv.Need(t, "redis-server", "redis-cli")
	for _, port := range []string{"6382", "7708"} {
		r := newReader(t, build(t))
		r.run("start_nodes " + r.ports[port])

		said, code := r.run(r.quorumCommand())

		if want := "port " + r.ports[port] + " is taken"; code != "1" || !strings.Contains(said, want) {
			t.Errorf("got %q and the exit code %s, want %q and 1", said, code, want)
		}
		if keys, _ := r.run("redis-cli --raw -p " + r.ports[port] + " dbsize"); keys != "0\n" {
			t.Errorf("the other Redis answers DBSIZE with %q, want 0", keys)
		}
	}
}

// A port is taken on the second start, and the user passes another one, as the error advises. The old data of the
// two other nodes belongs to the old list of nodes, so a server would never become ready on it.
func TestTheQuorumStartsAgainWithOneOtherNodePort(t *testing.T) {
	t.Parallel()
	testenv.Extended(t)
	r := newReader(t, build(t))
	r.mustRun(0, "make quorum")
	_, r.ports["6383"], _ = net.SplitHostPort(testenv.Address(t))

	r.mustRun(0, "make quorum")

	r.mustRun(0, "permitd run db --limit 1 -- true")
}
