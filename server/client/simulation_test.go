package client_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// This file has the callers of the simulation. They run in the cluster of world_test.go, on virtual time.
// simulation_faults_test.go disturbs them, and simulation_checks_test.go checks the outcome.

var simSeeds = testenv.SeedFlags("./server/client", 1, 4)

const (
	// faultyTime is how long new faults are injected.
	faultyTime = time.Minute
	// calmTime follows the last fault and the last call. Short leases and kept places in a queue are over by then.
	calmTime    = 70 * time.Second
	outageEvery = 20 // one of so many seeds has an outage of up to an hour
	quota       = 1_000_000
	memoryBytes = 1 << 20 // of each server
)

// TestSimulation has callers of every kind work while the network and the servers fail, and checks these rules:
//
//   - Two callers never work with the same permit. There is no exception.
//   - A call is never superseded, moved or revoked by one that was given up, or by another user's.
//   - A failover changes no answer: waiters are served in order, and no try fails while one of its servers works.
//   - Once the faults have ended, no permit stays taken by nobody.
//   - Cost is charged for work alone.
//
// They exempt attempts that came over a minute late, leases that their holder may have heard of, and a consume that was
// granted. A seed decides the calls and the faults, but not how goroutines are scheduled, so a failure may need -count
// to come again.
func TestSimulation(t *testing.T) {
	testenv.Long(t)
	simSeeds.Run(t, func(t *testing.T, seed uint64) {
		t.Parallel()
		inWorldWithMemory(t, memoryBytes, func(w *world) { simulate(w, seed) })
	})
}

type simulation struct {
	*world
	callsEnd   time.Time
	pace       time.Duration // callers pause and work for about so long
	hosts      map[string]*host
	disturbing sync.WaitGroup // faults that have to be ended

	books   sync.Mutex // guards what follows
	calls   []*call
	working map[permit]*call
	faults  []*fault
	busy    map[string]bool // see occupy
}

func newSimulation(w *world) *simulation {
	return &simulation{
		world: w, pace: time.Second, hosts: map[string]*host{}, working: map[permit]*call{}, busy: map[string]bool{},
	}
}

// host is a machine with a client.
type host struct {
	*client.Client
	name, servers string
	rest          http.RoundTripper // for callers without a library
}

type permit struct {
	semaphore string
	slot      int
}

// call is one Acquire, Grant or Consume, or a request without a library, and what became of it.
type call struct {
	by             *host
	semaphore      string
	way            string          // acquire, grant, consume or hedge
	hedges         []time.Duration // when the attempts of a hedge begin
	client.Request                 // Holder is unique, except after a failed call with the same key
	began, ended   time.Time
	worked         bool
	unconfirmed    bool            // its release timed out
	err            error           // of the call, or why its lease was lost
	ctx            context.Context // of its work
}

func (c *call) String() string {
	return fmt.Sprintf("%s: %s of %s by %s (%s) from %s to %s (%v), "+
		"wait %v, timeout %v, ttl %v, key %q, supersede %q, release on disconnect %v",
		c.Holder, c.way, c.semaphore, c.by.name, c.by.servers, clock(c.began), clock(c.ended), c.err,
		c.Wait, c.Timeout, c.TTL, c.Key, c.Supersede, c.ReleaseOnDisconnect)
}

func clock(t time.Time) string { return t.UTC().Format("15:04:05.000") }

// pick draws one of the choices. Repeat a choice to make it more likely.
func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func upTo(random *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(1 + random.Int64N(int64(d)))
}

// fork returns a source for another goroutine.
func fork(random *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(random.Uint64(), 0)) }

var (
	clientNames = []string{"anna", "ben", "cleo"}
	semaphores  = []string{"plain", "cooling"}
)

// Both semaphores come from a template, which faults edit and delete.
const (
	template  = "tenant/*"
	templated = "tenant/busy"
	queued    = "tenant/queued" // see queueUp
)

func (s *simulation) declareSemaphores() {
	budget := client.Budget{Quota: quota, Per: "month"}
	limits := &client.Limits{Budgets: map[string]client.Budget{"exact": budget, "loose": budget, "consumed": budget}}
	s.declare("plain", client.Definition{Limit: 4, Limits: limits})
	s.declare("cooling", client.Definition{Limit: 3, MinHold: "2s", Limits: limits})
	s.must(s.operator.PutTemplate(s.t.Context(), template, client.Definition{Limit: 2}, 0))
}

// addHost starts a client of these servers, behind a load balancer that repeats some requests.
func (s *simulation) addHost(name, servers string, seed uint64) {
	balancer := s.repeating(repeats(seed + uint64(name[0])))
	s.hosts[name] = &host{
		Client:  s.client(name, servers, balancer),
		name:    name,
		servers: servers,
		rest:    balancer(s.transport(name)),
	}
}

// simulate runs one seed: it starts the callers, injects faults, waits for calm, and checks the outcome.
func simulate(w *world, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 0))
	s := newSimulation(w)
	var outage time.Duration
	if seed%outageEvery == 0 {
		outage = 11*time.Minute + upTo(random, pick(random, time.Minute, time.Minute, 49*time.Minute))
		s.pace = 5 * time.Second
	}
	s.declareSemaphores()
	s.addHost("anna", "a,b,c", seed)
	s.addHost("ben", pick(random, w.servers...), seed)
	s.addHost("cleo", pick(random, "b,c,a", "c,a", "b"), seed)

	checkQueue := func() {}
	if outage == 0 {
		checkQueue = s.queueUp(random)
	}
	s.callsEnd = time.Now().Add(faultyTime + outage)
	var callers sync.WaitGroup
	if outage == 0 {
		random := fork(random)
		callers.Go(func() { s.keepTrying(random) })
	}
	// Each entry has the hosts between which one job moves. Anna and Ben are one user, and Cleo is another. Her jobs
	// are job0 and job1 again, so the two users have the same names for their keys and groups.
	for i, names := range [][]string{
		{"ben", "anna"}, {"anna", "ben"}, {"anna"}, {"anna"}, {"ben"}, {"cleo"}, {"cleo"},
	} {
		random := fork(random)
		callers.Go(func() { s.keepCalling(random, fmt.Sprint("job", i%5), names) })
	}
	for _, name := range clientNames {
		if outage > 0 { // somebody holds on to a long lease throughout
			long := &call{by: s.hosts[name], semaphore: "plain", way: "acquire"}
			long.Request = client.Request{Holder: name, TTL: time.Hour, Cost: costOf("loose")}
			callers.Go(func() { s.do(long, faultyTime+outage) })
		}
	}

	s.disturb(random, outage)
	callers.Wait()
	checkQueue()
	time.Sleep(calmTime)
	s.checkOutcome()
	if w.t.Failed() {
		for _, fault := range s.faults {
			w.t.Log(fault)
		}
	}
}

// repeats has a balancer send every fifth request twice.
func repeats(seed uint64) func() (delay, timeout time.Duration) {
	var mu sync.Mutex
	random := rand.New(rand.NewPCG(seed, 0))
	return func() (delay, timeout time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		if random.IntN(5) > 0 {
			return 0, 0
		}
		delay = upTo(random, pick(random, 10*time.Millisecond, 5*time.Second))
		timeout = upTo(random, pick(random, 10*time.Millisecond, time.Second))
		return delay, timeout
	}
}

// costOf returns a cost of 1 for one budget, and of 0 for the others.
func costOf(budget string) map[string]int64 {
	cost := map[string]int64{"exact": 0, "loose": 0, "consumed": 0}
	cost[budget] = 1
	return cost
}

// keepCalling is one job, which runs on some hosts in turn. It makes one call at a time, so whatever supersedes or
// moves that call was given up. It leaves a host only once the cancels of that host must have arrived.
func (s *simulation) keepCalling(random *rand.Rand, job string, hosts []string) {
	var last *call
	for n, turn := 0, 0; time.Now().Before(s.callsEnd); n++ {
		next := newCall(random, s.hosts[hosts[turn%len(hosts)]], job, n, len(hosts) > 1)
		failedWithKey := last != nil && last.way == "acquire" && last.Key != "" && !last.worked
		if failedWithKey && random.IntN(4) > 0 { // The job usually tries again with that key.
			next.way, next.semaphore, next.Request = last.way, last.semaphore, last.Request
		}
		s.do(next, upTo(random, pick(random, s.pace, 4*s.pace)))
		last = next
		if len(hosts) > 1 && (last.worked || s.awaitCancel(last)) {
			turn++
		} else {
			time.Sleep(upTo(random, s.pace))
		}
	}
}

// newCall draws a call. A job that moves between hosts always has a group, and gives up soon.
func newCall(random *rand.Rand, by *host, job string, n int, moves bool) *call {
	c := &call{
		by: by, semaphore: pick(random, "plain", "plain", "cooling", "cooling", templated),
		way: pick(random, "acquire", "acquire", "acquire", "acquire", "grant", "consume", "hedge", "hedge"),
	}
	c.Request = client.Request{
		Holder: fmt.Sprint(users[by.name], "/", job, "/", n),
		Wait:   pick(random, client.NoWait, time.Second, 20*time.Second, 20*time.Second),
		Timeout: pick(random, 0, 0, upTo(random, 20*time.Millisecond), upTo(random, 3*time.Second),
			upTo(random, 10*time.Second)),
		TTL:  pick(random, time.Second, 5*time.Second, 30*time.Second, time.Hour, time.Hour),
		Cost: costOf("loose"),
	}
	if moves {
		c.way = "acquire"
		c.semaphore = "plain"
		c.Wait = 20 * time.Second
		c.Timeout = upTo(random, 2*time.Second)
	}
	if c.way != "acquire" || random.IntN(3) == 0 {
		c.Key = fmt.Sprint(job, "/", n)
	}
	switch c.way {
	case "grant":
		// Only REST has leases without a TTL. They are rare here, since a lost response blocks the permit for good.
		c.TTL = pick(random, time.Second, time.Second, 5*time.Second, 5*time.Second, client.Forever)
	case "hedge":
		c.TTL = 5 * time.Second
		c.Timeout = cmp.Or(c.Timeout, 30*time.Second)
		c.hedges = []time.Duration{
			0, upTo(random, pick(random, 4*latency, 4*latency, time.Second)), upTo(random, 5*time.Second),
		}
	case "consume":
		c.TTL = 0
		c.Cost = costOf("consumed")
	default:
		c.ReleaseOnDisconnect = random.IntN(5) == 0
		if c.Wait > 0 && (moves || random.IntN(3) == 0) {
			c.Supersede = job
			c.SupersedeHolders = moves || random.IntN(2) == 0
		}
		if c.outlivesFaults() {
			c.Cost = costOf("exact")
		}
	}
	return c
}

// keepTrying has a script try again and again.
func (s *simulation) keepTrying(random *rand.Rand) {
	for time.Now().Before(s.callsEnd) {
		s.try(pick(random, "a,b", "b,a", "b,c", "c,b", "c,a"))
		time.Sleep(upTo(random, 6*s.pace))
	}
}

// try is a script that starts, and tries a semaphore that has room.
func (s *simulation) try(servers string) {
	by := &host{Client: s.client("dora", servers, nil), name: "dora", servers: servers}
	defer by.Close()
	s.do(&call{
		by: by, semaphore: "roomy", way: "acquire",
		Holder: "try", Limit: 100, Wait: client.NoWait, TTL: 5 * time.Second,
	}, latency)
}

// outlivesFaults reports whether a lease is still there when its cancel arrives. Any other may end unseen, and then
// stays charged.
func (c *call) outlivesFaults() bool { return c.longLived() && !c.ReleaseOnDisconnect }

// wasRefused reports whether the leader said no. A timeout in the queue is an ErrNoPermit too, but a grant may have
// crossed it.
func (c *call) wasRefused() bool { return errors.Is(c.err, client.ErrNoPermit) && !c.timedOut() }

func (c *call) timedOut() bool { return c.Timeout > 0 && c.ended.Sub(c.began) >= c.Timeout }

func (c *call) longLived() bool { return c.TTL == time.Hour || c.TTL == client.Forever }

// do makes a call, and works for a while if it is granted.
func (s *simulation) do(c *call, work time.Duration) {
	ctx := s.t.Context()
	by := c.by
	c.began = time.Now()
	switch c.way {
	case "consume":
		_, c.err = by.Consume(ctx, c.semaphore, c.Request)
		c.worked = c.err == nil
	case "grant", "hedge":
		var g client.Grant
		if c.way == "hedge" {
			g, c.err = s.hedge(c)
		} else {
			g, c.err = by.Grant(ctx, c.semaphore, c.Request)
		}
		if c.err == nil {
			if c.TTL != client.Forever {
				work = min(work, time.Duration(g.ValidityMS)*time.Millisecond-time.Since(c.began))
			}
			s.work(ctx, c, g, work)
			_, err := by.Release(ctx, g.Secret, 0)
			for c.TTL == client.Forever && client.IsUnavailable(err) {
				_, err = by.Release(ctx, g.Secret, 0)
				time.Sleep(s.pace)
			}
		}
	default:
		var l *client.Lease
		l, c.err = by.Acquire(ctx, c.semaphore, c.Request)
		if c.err == nil {
			s.work(l.Context(), c, l.Grant, work)
			c.err = context.Cause(l.Context())
			c.unconfirmed = client.IsUnavailable(l.Release()) // it goes on in the background
		}
	}
	c.ended = time.Now()
	s.books.Lock()
	defer s.books.Unlock()
	s.calls = append(s.calls, c)
}

// work uses a permit until ctx ends, for d at most.
func (s *simulation) work(ctx context.Context, c *call, g client.Grant, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	p := permit{c.semaphore, g.Permits[0].Slots[0]}
	s.books.Lock()
	c.worked, c.ctx = true, ctx
	if ctx.Err() == nil {
		if other := s.working[p]; other != nil && other.ctx.Err() == nil {
			s.t.Errorf("%s: two callers work with %v: %s and %s", clock(time.Now()), p, other.Holder, c.Holder)
		}
		s.working[p] = c
	}
	s.books.Unlock()
	<-ctx.Done()
}

// hedge asks over REST without a library. It sends each attempt to the next server while earlier ones are under way,
// takes the first grant, and hangs up on the rest.
func (s *simulation) hedge(c *call) (client.Grant, error) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, hangUp := context.WithTimeout(s.t.Context(), c.Timeout)
	defer hangUp()
	grants := make(chan *client.Grant, len(c.hedges))
	servers := strings.Split(c.by.servers, ",")
	for i, delay := range c.hedges {
		attempts.Go(func() {
			select {
			case <-time.After(delay):
				grants <- s.attempt(ctx, c, servers[i%len(servers)], i+1)
			case <-ctx.Done():
				grants <- nil
			}
		})
	}
	for range c.hedges {
		if g := <-grants; g != nil {
			return *g, nil
		}
	}
	return client.Grant{}, errors.New("no attempt was granted")
}

// attempt returns nil unless it is granted.
func (s *simulation) attempt(ctx context.Context, c *call, server string, number int) (g *client.Grant) {
	body, err := json.Marshal(map[string]any{
		"holder": c.Holder, "wait": max(0, c.Wait).String(), "ttl": c.TTL.String(), "cost": c.Cost,
	})
	s.must(body, err)
	r, err := http.NewRequestWithContext(ctx, http.MethodPost,
		"http://"+server+":1/v1/semaphores/"+url.PathEscape(c.semaphore)+"/acquire", bytes.NewReader(body))
	s.must(r, err)
	r.Header = http.Header{
		"Authorization": {"Bearer " + users[c.by.name]}, "Permitd-Call": {fmt.Sprint(c.Key, " ", number)},
	}
	response, err := c.by.rest.RoundTrip(r)
	if err != nil {
		return nil
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode == http.StatusBadRequest {
		s.t.Errorf("a bad request: %v", c)
	}
	if response.StatusCode != http.StatusOK || json.NewDecoder(response.Body).Decode(&g) != nil {
		return nil
	}
	return g
}
