package chaos

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	wat "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// Three rules hold for policies. A correct policy gives no final error because of its server. A bad policy fails only
// the requests that it decides. Each request is weighed by the version in force.

// busyPolicy returns a module that works for a moment, and answers weight. With any configuration, it loops forever.
func busyPolicy(weight int64) string {
	m := &wat.Builder{Memories: [][]byte{{0, 1}}}
	configGet := m.Import("permitd_v1", "config_get", wat.Int32+wat.Int32, wat.Int32)
	loop, repeat := []byte{0x03, 0x40}, []byte{0x0c, 0}
	m.Export("memory", 2, 0)
	m.Export("permitd_abi_v1", 0, m.Func("", ""))
	m.Export("evaluate", 0, m.Func(strings.Repeat(wat.Int64, 4), wat.Int64,
		wat.Const32(0), wat.Const32(0), wat.Call(configGet), wat.Extend, wat.IfZero64,
		wat.Const64(50_000), wat.SetLocal(0),
		loop,
		wat.Local(0), wat.IfZero64, wat.Const64(weight), wat.Return, wat.End,
		wat.Local(0), wat.Const64(1), wat.Sub64, wat.SetLocal(0),
		repeat, wat.End,
		wat.End,
		wat.Forever, wat.Unreachable,
	))
	return string(m.Bytes())
}

// policyReply has the fields of a grant and of an error that these tests read.
type policyReply struct {
	Kind    string
	Permits []struct{ Weight int64 }
}

// sendTo returns the status and the body of a response. Without a response, the status is 0.
func sendTo(ctx context.Context, s *launch.Server, method, path, body string) (status int, text string) {
	request, _ := http.NewRequestWithContext(ctx, method, s.URL+path, strings.NewReader(body)) // The URL is valid.
	response, err := testenv.HTTP.Do(request)
	if err != nil {
		return 0, err.Error()
	}
	defer func() { _ = response.Body.Close() }()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(content)
}

// mustPut repeats a PUT while the server is unavailable, as it may be just after a failover.
func mustPut(t *testing.T, s *launch.Server, path, body string) {
	t.Helper()
	testenv.Await(t, "PUT "+path, func() (string, bool) {
		status, text := sendTo(t.Context(), s, "PUT", "/v1/"+path, body)
		if status/100 != 2 && status != http.StatusServiceUnavailable {
			t.Fatalf("PUT %s: got %d %s, want success", path, status, text)
		}
		return text, status/100 == 2
	})
}

// policyTraffic sends steady requests, and counts their outcomes.
type policyTraffic struct {
	// weightInForce is the weight that the latest finished upload gives. Later uploads give higher weights.
	weightInForce atomic.Int64

	mu sync.Mutex
	// counts has keys such as "plain: granted".
	counts map[string]int
}

// run asks for a semaphore until ctx ends. Each * in its name becomes the number of the request, so that no breaker
// opens.
func (p *policyTraffic) run(ctx context.Context, s *launch.Server, name string, gap time.Duration) {
	for n := 0; ; n++ {
		inForce := p.weightInForce.Load()
		path := "/v1/semaphores/" + strings.ReplaceAll(name, "*", fmt.Sprint(n)) + "/acquire"
		_, text := sendTo(ctx, s, "POST", path, `{"ttl":"5s"}`)
		if ctx.Err() != nil {
			return
		}
		var reply policyReply
		_ = json.Unmarshal([]byte(text), &reply) // Any other text is counted as it is.
		outcome := cmp.Or(reply.Kind, text)
		if len(reply.Permits) > 0 {
			outcome = "granted"
			if strings.HasPrefix(name, "good") && reply.Permits[0].Weight < inForce {
				outcome = "weighed by an old version"
			}
		}
		p.mu.Lock()
		p.counts[name+": "+outcome]++
		p.mu.Unlock()
		time.Sleep(gap)
	}
}

func (p *policyTraffic) snapshot() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.counts)
}

// await waits until an outcome has been counted that often.
func (p *policyTraffic) await(t *testing.T, outcome string, count int) {
	t.Helper()
	testenv.Await(t, fmt.Sprint(count, " times ", outcome), func() (map[string]int, bool) {
		counts := p.snapshot()
		return counts, counts[outcome] >= count
	})
}

// Two servers take turns as the leader. Each uploads a version, rebinds it, is paused for longer than the policy's
// timeout, and is then frozen until the other leads. Meanwhile another policy loops, and so does the shadow of good-*.
func TestACorrectPolicyServesThroughPausesFailoversAndChanges(t *testing.T) {
	testenv.Need(t, "redis-server")
	redis := redistest.Start(t)
	leader, follower := launch.NewServer(t), launch.NewServer(t)
	for _, s := range []*launch.Server{leader, follower} {
		s.Start(cmp.Or(*serverProgram, current), "serve", "--redis", redis.Addr)
		s.AwaitReady()
	}
	const limit, hangs = `{"limit":1000000`, `"config":"hang","timeout":"20ms"`
	const good = limit + `,"policy":{"name":"good","timeout":"250ms"`
	mustPut(t, leader, "policies/good", busyPolicy(1))
	mustPut(t, leader, "policies/bad", busyPolicy(1))
	mustPut(t, leader, "semaphores/plain", limit+`}`)
	mustPut(t, leader, "semaphores/good", good+`}}`)
	mustPut(t, leader, "templates/good-*", good+`},"shadow":{"name":"good",`+hangs+`}}`)
	mustPut(t, leader, "semaphores/bad", limit+`,"policy":{"name":"bad",`+hangs+`}}`)
	mustPut(t, leader, "semaphores/lenient", limit+`,"policy":{"name":"bad","on_fault":"allow_requested",`+hangs+`}}`)

	traffic := &policyTraffic{counts: map[string]int{}}
	ctx, stop := context.WithCancel(t.Context())
	var senders sync.WaitGroup
	defer senders.Wait()
	defer stop()
	for _, s := range []*launch.Server{leader, follower} {
		senders.Go(func() { traffic.run(ctx, s, "good", 0) })
		for _, name := range []string{"good-*", "plain", "bad", "lenient"} {
			senders.Go(func() { traffic.run(ctx, s, name, 100*time.Millisecond) })
		}
	}
	awaitGrants := func() { traffic.await(t, "good: granted", traffic.snapshot()["good: granted"]+20) }
	traffic.await(t, "bad: policy_unavailable", 1) // The breaker has opened.

	for round, isolation := range []string{"fresh", "pooled", "fresh"} {
		weight := int64(round + 2)
		mustPut(t, leader, "policies/good", busyPolicy(weight))
		traffic.weightInForce.Store(weight)
		mustPut(t, leader, "semaphores/good", good+`,"isolation":"`+isolation+`"}}`)
		for range 2 {
			awaitGrants()
			testenv.NoError(t, leader.Signal(syscall.SIGSTOP))
			time.Sleep(300 * time.Millisecond)
			testenv.NoError(t, leader.Signal(syscall.SIGCONT))
		}
		awaitGrants()
		testenv.NoError(t, leader.Signal(syscall.SIGSTOP))
		testenv.AwaitEqual(t, "the other server leads", nil, func() error { return follower.Probe("/leader") })
		testenv.NoError(t, leader.Signal(syscall.SIGCONT))
		leader, follower = follower, leader
		awaitGrants()
	}

	wanted := []string{
		"good: granted", "good-*: granted", "plain: granted", "lenient: granted",
		"bad: policy_failed", "bad: policy_unavailable",
	}
	for _, outcome := range wanted {
		traffic.await(t, outcome, 5)
	}
	counts := traffic.snapshot()
	t.Log(counts)
	for outcome, count := range counts {
		metFailover := strings.HasSuffix(outcome, ": no_leader") || strings.HasSuffix(outcome, ": quorum_unavailable")
		// A pause can outlast the time that a module gets while it is interpreted.
		temporary := strings.HasPrefix(outcome, "good") && strings.HasSuffix(outcome, ": policy_unavailable")
		if !slices.Contains(wanted, outcome) && !metFailover && !temporary {
			t.Errorf("got %q %d times, want never", outcome, count)
		}
	}
}

// A policy loops. The first five requests time out, and then the breaker opens.
func TestNoFaultOfAPolicyMakesAProxyUseItsLocalLimit(t *testing.T) {
	testenv.Long(t)
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer upstream.Close()
	s, proxy := launch.NewServer(t), launch.NewServer(t)
	s.Start(current, "serve", "--data", t.TempDir())
	s.AwaitReady()
	mustPut(t, s, "policies/bad", busyPolicy(1))
	mustPut(t, s, "semaphores/api", `{"limit":9}`)
	proxy.Start(current, "proxy", "api", "--upstream", upstream.URL, "--url", s.URL, "--local-limit=9", "--wait=0")
	testenv.AwaitEqual(t, "the proxy serves", nil, func() error { return proxy.Probe("/") })
	mustPut(t, s, "semaphores/api", `{"limit":9,"policy":{"name":"bad","config":"hang"}}`)

	for n := range 10 {
		if status, text := sendTo(t.Context(), proxy, "GET", "/", ""); status != http.StatusServiceUnavailable {
			t.Errorf("request %d: got %d %s, want 503", n, status, text)
		}
	}
}
