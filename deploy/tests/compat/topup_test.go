package compat

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

const invoice = "budget=tokens&amount=50&key=invoice-1"

// creditInvoice declares a quota at a server of this tree, and tops it up with a key.
func creditInvoice(s *server) {
	s.t.Helper()
	s.expect(201, "PUT "+semaphores+"api", `{"budgets":{"tokens":{"quota":200,"per":"month"}}}`)
	s.expect(200, "POST "+semaphores+"api/topup", invoice).has(s.t, "added=50")
}

func (s *server) awaitLeading() {
	s.t.Helper()
	testenv.AwaitEqual(s.t, "the status of /leader", http.StatusOK, func() int {
		status, _ := s.request("GET /leader", "")
		return status
	})
}

// Release 0.11 knows no keys of top-ups. While it leads, a top-up with a key is refused, but the stored key must
// survive.
func TestTheKeyOfATopUpSurvivesFailoversToAndFromRelease011(t *testing.T) {
	t.Parallel()
	release011 := released.V11.NeedProgram(t)
	flags := newStore(t, "redis").flags()
	leader := start(t, current, flags...)
	creditInvoice(leader)
	failOverTo := func(program string, whileFollowing func(follower *server)) {
		next := start(t, program, flags...)
		whileFollowing(next)
		leader.kill()
		next.awaitLeading()
		leader = next
	}
	expectRepetition := func(s *server) {
		s.expect(200, "POST "+semaphores+"api/topup", invoice).has(t, "added=0", "repeated=true")
	}
	expectRefusal := func(s *server) {
		for _, flag := range []string{"--key", "--reason"} {
			out := run(t, 64, current, "topup", "api", "tokens", "50", flag, "invoice-1", "--url", s.url)
			if !strings.Contains(out, "lacks "+flag+": upgrade") {
				t.Errorf("%s: got %q, want the advice to upgrade", flag, out)
			}
		}
		run(t, 0, current, "topup", "api", "tokens", "1", "--url", s.url)
	}

	failOverTo(current, expectRepetition)
	failOverTo(release011, expectRepetition)
	failOverTo(release011, expectRefusal)
	failOverTo(current, expectRefusal)

	expectRepetition(leader)
}

// storeStep runs a program on a store whose servers are stopped, and returns the store to go on with.
type storeStep func(t *testing.T, program string, data *store) *store

func restartWith(flags ...string) storeStep {
	return func(t *testing.T, program string, data *store) *store {
		s := start(t, program, data.flags(flags...)...)
		s.expect(201, "PUT "+semaphores+"other", "limit=1") // All that the leader did at its start is committed now.
		s.kill()
		return data
	}
}

func recoverWith(flags ...string) storeStep {
	return func(t *testing.T, program string, data *store) *store {
		for _, node := range data.nodes {
			node.Stop() // The node saves everything, but permitd cannot know that.
			node.Restart()
		}
		return restartWith(flags...)(t, program, data)
	}
}

func moveToFile(t *testing.T, program string, from *store) *store {
	to := newStore(t, "file")
	run(t, 0, program, append([]string{"move", "--to-data", to.dir}, from.flags()...)...)
	return to
}

func backUpAndRestore(t *testing.T, program string, from *store) *store {
	backup := filepath.Join(t.TempDir(), "backup")
	to := newStore(t, "file")
	run(t, 0, program, "backup", backup, "--url", start(t, program, from.flags()...).url)
	run(t, 0, program, "restore", backup, "--data", to.dir, "--wait", "0s")
	return restartWith()(t, program, to)
}

// A quota of 200 is topped up by 50, and that top-up is repeated after a step. If the step has emptied the quota, the
// repetition must count.
func TestTheKeyOfATopUpIsKeptExactlyWhenItsAmountIs(t *testing.T) {
	t.Parallel()
	released.Need(t)
	kept, forgotten := []string{"added=0", "remaining=250"}, []string{"added=50", "remaining=50"}
	for name, c := range map[string]struct {
		store string
		step  storeStep
		want  []string
	}{
		"a restart":                      {"file", restartWith(), kept},
		"a move":                         {"redis", moveToFile, kept},
		"a restore":                      {"file", backUpAndRestore, forgotten},
		"a recovery":                     {"redis", recoverWith(), forgotten},
		"a recovery that keeps balances": {"redis", recoverWith("--recovery-pause-max=0s"), kept},
	} {
		for _, release := range []string{"0.11", "this tree"} {
			t.Run(name+" by "+release, func(t *testing.T) {
				t.Parallel()
				program := current
				if release == "0.11" {
					program = released.V11.NeedProgram(t)
				}
				data := newStore(t, c.store)
				s := start(t, current, data.flags()...)
				creditInvoice(s)
				s.kill()

				data = c.step(t, program, data)

				s = start(t, current, data.flags()...)
				s.expect(200, "POST "+semaphores+"api/topup", invoice).has(t, c.want...)
			})
		}
	}
}
