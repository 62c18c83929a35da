// Package linearizability checks that operators' calls which overlap behave as if each ran alone, at some moment
// between its request and its response. Several callers send random calls through two servers. Porcupine then searches
// for an order of those calls in which the model of model_test.go gives the same answers.
//
//	go test ./deploy/tests/linearizability [-rounds 100] [-kills] [-seed 1234] [-program /path/to/permitd]
//
// The seed decides the calls, but not how they overlap. So a failure need not come again in the same round.
package linearizability

import (
	"cmp"
	"crypto/sha256"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

var (
	rounds  = flag.Int("rounds", 30, "how many histories to check")
	kills   = flag.Bool("kills", false, "kill a server in each round")
	seed    = flag.Uint64("seed", 1, "of the calls and the kills")
	program = flag.String("program", "", "the absolute path of a permitd to test (default: this tree)")
)

// users has the user of each caller, which is also its token. permitd recognizes a retry by its user, so most callers
// are the same one.
var users = []string{"ann", "ann", "ann", "ann", "ann", "bob", "bob", "eve"}

// current is the test binary, which stands in for this tree's permitd.
var current string

func TestMain(m *testing.M) {
	current = launch.ActAsPermitd()
	m.Run()
}

func TestOverlappingCallsOfOperatorsAreLinearizable(t *testing.T) {
	testenv.Need(t, "redis-server")
	c := startCluster(t)
	sent, answered, unknowns := 0, 0, 0
	for round := range *rounds {
		month := time.Now().UTC().Month()
		history, sentInRound := c.runRound(round)
		if time.Now().UTC().Month() != month {
			continue // The end of the month has ended the top-ups, which the model does not know.
		}
		check(t, round, history)
		sent += sentInRound
		for _, op := range history {
			if op.Output == unknown {
				unknowns++
			} else {
				answered++
			}
		}
	}
	// A history of nothing but outages would be linearizable too.
	if answered <= sent/2 {
		t.Errorf("got answers to %d of %d calls, want them to most calls", answered, sent)
	}
	t.Logf("%d calls in %d rounds: %d answers, and %d unknown outcomes", sent, *rounds, answered, unknowns)
}

// cluster is two servers on one Redis.
type cluster struct {
	t       *testing.T
	servers []*launch.Server
	args    []string
	module  string
}

func startCluster(t *testing.T) *cluster {
	var tokens strings.Builder
	for _, user := range slices.Compact(slices.Clone(users)) {
		fmt.Fprintf(&tokens, "- {name: %s, sha256: %x, scopes: [read, operate]}\n", user, sha256.Sum256([]byte(user)))
	}
	module, err := os.ReadFile("../../../policies/guests/c/gold.wasm")
	testenv.NoError(t, err)
	tokensFile := testenv.TempFile(t, tokens.String())
	c := &cluster{
		t:       t,
		servers: []*launch.Server{launch.NewServer(t), launch.NewServer(t)},
		args:    []string{"serve", "--redis", redistest.Start(t).Addr, "--tokens", tokensFile},
		module:  string(module),
	}
	for _, s := range c.servers {
		c.start(s)
	}
	return c
}

// start starts a server, and waits until it is ready.
func (c *cluster) start(s *launch.Server) {
	s.Start(cmp.Or(*program, current), c.args...)
	s.AwaitReady()
}

// runRound has all callers send their calls, with names that no other round uses. sent also counts the calls that
// the history lacks, because they met an outage and had no effect.
func (c *cluster) runRound(round int) (history []porcupine.Operation, sent int) {
	r := &recorder{cluster: c, names: namespace(fmt.Sprint("round", round)), began: time.Now()}
	c.mustSend(request{http.MethodPut, r.names.widerPath(), definition(widerLimit, "null")})
	m := mixOf(round)
	for _, t := range slices.Compact(slices.Clone(m.targets)) {
		r.send(0, c.servers[0], call{target: t, verb: put, n: 10})
	}

	rng := rand.New(rand.NewPCG(*seed, uint64(round)))
	victim := c.servers[rng.IntN(len(c.servers))]
	killAfter := rng.IntN(m.callsPerCaller)
	var callers sync.WaitGroup
	for caller := range users {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		callers.Go(func() {
			for n := range m.callsPerCaller {
				if *kills && caller == 0 && n == killAfter {
					victim.Kill()
				}
				r.send(caller, c.servers[rng.IntN(len(c.servers))], m.randomCall(rng))
			}
		})
	}
	callers.Wait()
	if *kills {
		c.start(victim)
	}

	// The last reads show a change that was lost at the end. The deletions keep the cluster within its limits.
	for _, v := range []verb{read, remove} {
		for t := range policy + 1 {
			r.send(0, c.servers[0], call{target: t, verb: v})
		}
	}
	c.mustSend(request{http.MethodDelete, r.names.widerPath(), ""})
	return r.history, int(r.sent.Load())
}

// mustSend sends a request that is not part of a history.
func (c *cluster) mustSend(r request) {
	status, body, err := r.send(c.servers[0].URL, users[0])
	if err != nil || status >= http.StatusMultipleChoices {
		c.t.Fatalf("%s %s: got %d %s and the error %v, want a success", r.method, r.path, status, body, err)
	}
}

// recorder sends the calls of one round, and keeps their history. It is safe for concurrent use.
type recorder struct {
	*cluster
	names namespace
	began time.Time
	sent  atomic.Int64

	mu      sync.Mutex
	history []porcupine.Operation
}

func (r *recorder) send(caller int, to *launch.Server, c call) {
	r.sent.Add(1)
	op := porcupine.Operation{ClientId: caller, Input: c, Call: int64(time.Since(r.began))}
	status, body, err := r.names.request(c, r.module).send(to.URL, users[caller])
	op.Return = int64(time.Since(r.began))
	a, ok := answerOf(c, status, body, err)
	if !*kills && (!ok || a == unknown) {
		r.t.Logf("%v: got %d %s and the error %v without a kill", c, status, body, err)
	}
	if !ok {
		return
	}
	op.Output = a
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history = append(r.history, op)
}

// check fails the test unless a history is linearizable.
func check(t *testing.T, round int, history []porcupine.Operation) {
	history = withoutUncommittedReads(history)
	for i, op := range history {
		if op.Output == unknown {
			history[i].Return = math.MaxInt64
		}
	}
	result, info := porcupine.CheckOperationsVerbose(model, history, testenv.Patience)
	if result == porcupine.Ok {
		return
	}
	picture := filepath.Join(t.ArtifactDir(), fmt.Sprintf("round%d.html", round))
	testenv.NoError(t, porcupine.VisualizePath(model, info, picture))
	t.Errorf("round %d of seed %d: got the result %s, want %s. With -artifacts, %s shows the history.\n%s",
		round, *seed, result, porcupine.Ok, picture, describeDeadEnd(history, info))
}

// withoutUncommittedReads drops the reads and refusals that overlap a change with an unknown outcome. The manual allows
// them to show that change before it is stored, and the change may then have been lost with its leader.
func withoutUncommittedReads(history []porcupine.Operation) []porcupine.Operation {
	return slices.DeleteFunc(slices.Clone(history), func(op porcupine.Operation) bool {
		changesNothing := op.Input.(call).verb == read || op.Output.(answer).status >= http.StatusBadRequest
		return changesNothing && slices.ContainsFunc(history, func(other porcupine.Operation) bool {
			return other.Output == unknown && other.Call <= op.Return && op.Call <= other.Return
		})
	})
}

// describeDeadEnd shows the end of the longest order that the model accepts, and the calls that cannot come next.
func describeDeadEnd(history []porcupine.Operation, info porcupine.LinearizationInfo) string {
	const shown = 8
	byLength := func(a, b []int) int { return cmp.Compare(len(a), len(b)) }
	longest := slices.MaxFunc(append(info.PartialLinearizations()[0], nil), byLength)
	var text strings.Builder
	var s state
	for at, i := range longest {
		s.apply(history[i].Input.(call))
		if at >= len(longest)-shown {
			fmt.Fprintf(&text, "accepted  %v → %v\n", history[i].Input, history[i].Output)
		}
	}
	firstReturn := int64(math.MaxInt64)
	for i, op := range history { // The history is nearly in the order of the returns.
		if !slices.Contains(longest, i) && op.Call <= firstReturn {
			firstReturn = min(firstReturn, op.Return)
			next := s
			fmt.Fprintf(&text, "next?     %v → %v\n     want %v\n", op.Input, op.Output, next.apply(op.Input.(call)))
		}
	}
	return text.String()
}
