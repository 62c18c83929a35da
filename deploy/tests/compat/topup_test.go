package compat

import (
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
)

const invoice = "budget=tokens&amount=50&key=invoice-1"

// creditInvoice declares a quota at a server of this tree, and tops it up with a key.
func creditInvoice(s *server) {
	s.t.Helper()
	s.expect(201, "PUT "+semaphores+"api", `{"budgets":{"tokens":{"quota":200,"per":"month"}}}`)
	s.expect(200, "POST "+semaphores+"api/topup", invoice).has(s.t, "added=50")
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
	last := released.Last.NeedProgram(t)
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
		for release, program := range map[string]string{"the last release": last, "this tree": current} {
			t.Run(name+" by "+release, func(t *testing.T) {
				t.Parallel()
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
