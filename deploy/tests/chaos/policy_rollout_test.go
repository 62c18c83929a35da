package chaos

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/relay"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// An operator uploads a policy, enforces it and rolls it back, and the leader is killed in each step. A tripwire in
// front of Redis stops the leader at the step's write, so the moment of the kill does not depend on the machine's
// speed. Each step is cut off twice: before Redis has its write, and before the leader has the reply.
// Each version gives another weight, so every grant shows which version has weighed it.

// tripwire is a relay to Redis that stops a connection at one write.
type tripwire struct{ armed atomic.Pointer[trap] }

// trap stops the first write that contains marker, and then closes sprung.
type trap struct {
	marker string
	// stores says that Redis gets the write, and only its reply is lost.
	stores bool
	sprung chan struct{}
}

// start returns the address at which the tripwire stands in for redis.
func (w *tripwire) start(t *testing.T, redis string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testenv.NoError(t, err)
	r := relay.New(redis, net.Dial)
	t.Cleanup(relay.Accept(listener, func(client net.Conn) {
		var caught atomic.Pointer[trap]
		copyRequests := func(server net.Conn) {
			_, _ = io.Copy(writerFunc(func(data []byte) (int, error) { // The copy ends with the connection.
				p := w.armed.Load()
				if p != nil && bytes.Contains(data, []byte(p.marker)) && w.armed.CompareAndSwap(p, nil) {
					caught.Store(p)
					defer close(p.sprung)
				}
				if p := caught.Load(); p != nil && !p.stores {
					return len(data), nil
				}
				return server.Write(data)
			}), client)
			_ = server.(*net.TCPConn).CloseWrite() // Redis still reads what was sent.
		}
		copyReplies := func(server net.Conn) {
			_, _ = io.Copy(writerFunc(func(data []byte) (int, error) {
				if caught.Load() != nil {
					return len(data), nil
				}
				return client.Write(data)
			}), server)
		}
		r.Carry(client, copyRequests, copyReplies)
	}))
	t.Cleanup(r.Cut)
	return listener.Addr().String()
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(data []byte) (int, error) { return f(data) }

// rolloutState is what the API shows of the policy. A version is given as its weight.
type rolloutState struct {
	// Rev grows by one with each change of the policy.
	Rev, Active        int64
	Versions, Bindings int
}

// weight returns what a request for one permit weighs.
func (s rolloutState) weight() int64 {
	if s.Bindings == 0 {
		return 1
	}
	return s.Active
}

// rolloutStep is a request of the operator. marker is a text that only the write which completes the step contains.
type rolloutStep struct {
	name, method, path, body, marker string
	after                            rolloutState
}

func (step rolloutStep) send(t *testing.T, s *launch.Server) (status int, answer string) {
	return sendTo(t.Context(), s, step.method, step.path, step.body)
}

// weighedGrant is a grant whose request was under way from the state with the index first to that with the index last.
type weighedGrant struct {
	first, last int
	weight      int64
}

// policyRollout has two servers, and the history of the policy and of the grants.
type policyRollout struct {
	t       *testing.T
	servers []*launch.Server
	redis   string
	wire    tripwire
	// states has the state at the start, and after each attempt of a step.
	states []rolloutState

	mu sync.Mutex
	// begun counts the attempts that have begun, and settled those whose outcome is known.
	begun, settled int
	grants         []weighedGrant
}

// rolloutWeights are the weights of all versions. The last version is only ever stored and tried as a shadow.
var rolloutWeights = []int64{2, 3, 9}

func versionWith(weight int64) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(busyPolicy(weight))))
}

func TestAPolicyIsUploadedEnforcedAndRolledBackWhileTheLeaderIsKilled(t *testing.T) {
	testenv.Need(t, "redis-server")
	testenv.Long(t)
	ownSeed := cmp.Or(*seed, 1)
	t.Logf("again: go test ./deploy/tests/chaos -run %s -seed %d", t.Name(), ownSeed)
	random := rand.New(rand.NewPCG(ownSeed, 0))
	r := &policyRollout{t: t, states: []rolloutState{{}}}
	r.redis = r.wire.start(t, redistest.Start(t).Addr)
	r.servers = []*launch.Server{launch.NewServer(t), launch.NewServer(t)}
	for _, s := range r.servers {
		r.start(s)
	}
	mustPut(t, r.servers[0], "semaphores/db", `{"limit":1000000}`)
	ctx, stop := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	defer callers.Wait()
	defer stop()
	for _, s := range r.servers {
		callers.Go(func() { r.acquireSteadily(ctx, s) })
	}

	const gold, record = "/v1/policies/gold", "policy/gold"
	enforce := `{"description":"enforced","policy":{"name":"gold","timeout":"500ms"},` +
		`"shadow":{"name":"gold","version":"` + versionWith(9) + `"}}`
	steps := []rolloutStep{
		{"upload", "PUT", gold, busyPolicy(2), record, rolloutState{1, 2, 1, 0}},
		{"upload as inactive", "PUT", gold + "?inactive=true", busyPolicy(9), record, rolloutState{2, 2, 2, 0}},
		{"enforce", "PATCH", "/v1/semaphores/db", enforce, "enforced", rolloutState{2, 2, 2, 2}},
		{"upload while enforced", "PUT", gold, busyPolicy(3), record, rolloutState{3, 3, 3, 2}},
		{"roll back", "PUT", gold, `{"sha256":"` + versionWith(2) + `"}`, record, rolloutState{4, 2, 3, 2}},
	}
	for _, step := range steps {
		for _, stores := range []bool{false, true} {
			viaLeader := random.IntN(3) == 0 // A follower outlives the kill, so it has more to get wrong.
			r.attempt(step, func() (int, string) { return r.sendAndKill(step, viaLeader, stores) })
		}
		// The operator repeats the step until it succeeds. If it was applied already, that must change nothing.
		testenv.Await(t, step.name+" succeeds", func() (string, bool) {
			return r.attempt(step, func() (int, string) { return step.send(t, r.servers[0]) })
		})
	}

	stop()
	callers.Wait()
	for _, g := range r.grants {
		inForce := r.states[g.first : g.last+1]
		if !slices.ContainsFunc(inForce, func(s rolloutState) bool { return s.weight() == g.weight }) {
			t.Errorf("a grant has the weight %d, but during its request the policy was %+v", g.weight, inForce)
		}
	}
}

func (r *policyRollout) start(s *launch.Server) {
	s.Start(cmp.Or(*serverProgram, current), "serve", "--redis", r.redis)
	s.AwaitReady()
}

// attempt sends a step with send, checks that the answer is true, and waits for a grant in the new state.
func (r *policyRollout) attempt(step rolloutStep, send func() (int, string)) (answer string, succeeded bool) {
	t := r.t
	r.mu.Lock()
	r.begun++
	r.mu.Unlock()
	status, answer := send()

	before, got := r.states[len(r.states)-1], r.readState()
	t.Logf("%s: status %d, then %+v", step.name, status, got)
	succeeded = status/100 == 2
	allowed := []rolloutState{before}
	switch {
	case succeeded:
		allowed = []rolloutState{step.after}
	case status == 0 || strings.Contains(answer, `"may_be_applied":true`):
		allowed = append(allowed, step.after)
	case status != http.StatusServiceUnavailable:
		t.Fatalf("%s: got %d %s, want success or 503", step.name, status, answer)
	}
	if !slices.Contains(allowed, got) {
		t.Fatalf("%s: after the answer %d %s, got %+v, want one of %+v", step.name, status, answer, got, allowed)
	}
	r.states = append(r.states, got)
	r.settle()
	return answer, succeeded
}

// sendAndKill sends a step, and kills the leader at the step's write. It then starts that server again. stores says
// whether Redis gets that write.
func (r *policyRollout) sendAndKill(step rolloutStep, viaLeader, stores bool) (status int, answer string) {
	leader := testenv.Await(r.t, "a server leads", func() (int, bool) {
		i := slices.IndexFunc(r.servers, func(s *launch.Server) bool { return s.Probe("/leader") == nil })
		return i, i >= 0
	})
	via := r.servers[1-leader]
	if viaLeader {
		via = r.servers[leader]
	}
	p := &trap{marker: step.marker, stores: stores, sprung: make(chan struct{})}
	r.wire.armed.Store(p)
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		status, answer = step.send(r.t, via)
	}()
	select {
	case <-p.sprung:
	case <-answered: // On a busy machine, another election can end the step before its write.
		r.t.Logf("the step was answered without a write of %q", p.marker)
	}
	r.wire.armed.Store(nil)
	r.servers[leader].Kill()
	<-answered
	r.start(r.servers[leader])
	return status, answer
}

func (r *policyRollout) readState() (state rolloutState) {
	var policy struct {
		Rev      int64
		Versions []struct{ SHA256 string }
		UsedBy   []any `json:"used_by"`
	}
	text := testenv.Await(r.t, "the policy can be read", func() (string, bool) {
		status, text := sendTo(r.t.Context(), r.servers[0], "GET", "/v1/policies/gold", "")
		return text, status == http.StatusOK || status == http.StatusNotFound
	})
	testenv.NoError(r.t, json.Unmarshal([]byte(text), &policy))
	state = rolloutState{Rev: policy.Rev, Versions: len(policy.Versions), Bindings: len(policy.UsedBy)}
	for _, weight := range rolloutWeights {
		if state.Versions > 0 && policy.Versions[0].SHA256 == versionWith(weight) {
			state.Active = weight
		}
	}
	return state
}

// settle ends an attempt, and waits for the grant of a later request. Only the latest state can explain its weight.
func (r *policyRollout) settle() {
	r.mu.Lock()
	r.settled++
	r.mu.Unlock()
	testenv.AwaitEqual(r.t, "a new request is granted", true, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return slices.ContainsFunc(r.grants, func(g weighedGrant) bool { return g.first == r.settled })
	})
}

// acquireSteadily records the grants of one server until ctx ends.
func (r *policyRollout) acquireSteadily(ctx context.Context, s *launch.Server) {
	for ctx.Err() == nil {
		r.mu.Lock()
		first := r.settled
		r.mu.Unlock()
		_, text := sendTo(ctx, s, "POST", "/v1/semaphores/db/acquire", `{"ttl":"5s"}`)
		var reply policyReply
		if json.Unmarshal([]byte(text), &reply) == nil && len(reply.Permits) > 0 {
			r.mu.Lock()
			r.grants = append(r.grants, weighedGrant{first, r.begun, reply.Permits[0].Weight})
			r.mu.Unlock()
		}
		time.Sleep(10 * time.Millisecond)
	}
}
