package client_test

// This file injects the random faults of TestSimulation, beginning at disturb, and records them for its checks.
// world_test.go implements the faults of the network and the servers. pick draws one of its arguments, so a repeated
// argument is more likely. upTo draws a duration, and fork makes a random source for another goroutine.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/server/client"
)

// fault records an injected fault. While it lasts, ended is zero.
type fault struct {
	kind         string
	host, server string // that it concerns, or ""
	began, ended time.Time
}

func (f *fault) String() string {
	return fmt.Sprint(clock(f.began), " to ", clock(f.ended), ": ", f.kind, " ", f.host, " ", f.server)
}

// concernsServers reports whether any client may notice the fault.
func (f *fault) concernsServers() bool {
	return f.server != "" && (f.host == "" || f.kind == "cut off")
}

// faultFamilies are the kinds of faults. A seed has only some families: a rare bug of one would drown in the noise of
// the others.
var faultFamilies = [][]string{
	{"stall to", "stall to", "stall to", "stall from"},
	{"stall to", "stall to", "fill memory"},
	{"stall from", "cut to", "cut from", "reset"},
	{"freeze", "isolate"},
	{"kill", "restart", "kill all", "restart all"},
	{"rolling restart"},
}

// disturb injects overlapping faults for faultyTime, and returns when the last is over. Unless outage is 0, one fault
// in the second half lasts that long.
func (s *simulation) disturb(random *rand.Rand, outage time.Duration) {
	kinds := []string{"edit template", "delete template"}
	families := random.Perm(len(faultFamilies))
	count := pick(random, 1, 1, 2, 3, len(faultFamilies))
	for _, i := range families[:count] {
		kinds = slices.Concat(kinds, faultFamilies[i], faultFamilies[i])
	}
	for end := time.Now().Add(faultyTime); time.Now().Before(end); time.Sleep(upTo(random, 6*time.Second)) {
		d := upTo(random, pick(random, 3*time.Second, 10*time.Second, 10*time.Second, 20*time.Second))
		if random.IntN(40) == 0 {
			d += time.Minute
		}
		kind := pick(random, kinds...)
		if outage > 0 && time.Until(end) < faultyTime/2 {
			kind = pick(random, "cut off", "cut off", "freeze")
			d = outage
			outage = 0
		}
		random := fork(random)
		host := pick(random, clientNames...)
		server := pick(random, s.servers...)
		s.disturbing.Go(func() { s.inject(random, kind, host, server, d) })
	}
	s.disturbing.Wait()
}

// inject makes a fault of about the length d, and returns when it is over.
func (s *simulation) inject(random *rand.Rand, kind, host, server string, d time.Duration) {
	switch kind {
	case "kill", "restart":
		s.restart(kind, server, d)
	case "kill all", "restart all":
		for _, server := range s.servers {
			d := upTo(random, d)
			s.disturbing.Go(func() { s.restart(strings.TrimSuffix(kind, " all"), server, d) })
		}
	case "rolling restart":
		s.restartInTurn(random, d)
	case "fill memory":
		s.fillMemory(d / 2)
	case "edit template":
		defer s.recordFault(kind, "", "")()
		d := client.Definition{Limit: pick(random, 2, 3), MinHold: pick(random, "", "1s")}
		_, _ = s.operator.PutTemplate(s.t.Context(), template, d, 0) // it may fail during another fault
	case "delete template":
		defer s.recordFault(kind, "", "")()
		_ = s.operator.DeleteTemplate(s.t.Context(), template) // likewise
	case "freeze", "isolate":
		s.disturbNetwork(kind, "", server, d)
	default:
		s.disturbNetwork(kind, host, server, d)
	}
}

func (s *simulation) disturbNetwork(kind, host, server string, d time.Duration) {
	defer s.recordFault(kind, host, server)()
	switch kind {
	case "stall to":
		for _, server := range s.servers {
			s.stall(host, server, d)
		}
	case "stall from":
		for _, server := range s.servers {
			s.stall(server, host, d)
		}
	case "cut to":
		s.cut(host, server, d)
	case "cut from":
		s.cut(server, host, d)
	case "reset":
		s.reset(host)
		return
	case "freeze":
		s.freeze(server, d)
	case "isolate":
		s.isolate(server, d)
	case "cut off": // after a disconnect, the client reaches only a server that reaches nobody else
		s.reset(host)
		time.Sleep(2 * latency)
		s.isolate(server, d)
		others := slices.DeleteFunc(slices.Clone(s.servers), func(other string) bool { return other == server })
		s.separate(host, d, others...)
	}
	time.Sleep(d)
}

// restart kills or stops a server, and starts it again after d.
func (s *simulation) restart(kind, server string, d time.Duration) {
	if !s.occupy(server, true) {
		return
	}
	defer s.occupy(server, false)
	defer s.recordFault(kind, "", server)()
	if kind == "kill" {
		s.kill(server)
	} else {
		s.stop(server)
	}
	time.Sleep(d)
	s.start(server)
}

// restartInTurn restarts all servers, with pauses of up to d. The next one is slow meanwhile, since all clients come to
// it at once.
func (s *simulation) restartInTurn(random *rand.Rand, d time.Duration) {
	if !s.occupy("rollout", true) {
		return
	}
	defer s.occupy("rollout", false)
	for i, server := range s.servers {
		next := s.servers[(i+1)%len(s.servers)]
		slow := upTo(random, 4*time.Second)
		servers := pick(random, server+","+next, next+","+server)
		s.disturbing.Go(func() { s.disturbNetwork("freeze", "", next, slow) })
		s.disturbing.Go(func() {
			time.Sleep(latency)
			s.try(servers)
		})
		s.restart("restart", server, slow)
		time.Sleep(upTo(random, d))
	}
}

// fillMemory has the operator declare semaphores until it is refused, and deletes them after d. Cleo is another user,
// and adds one from the server's reserve, so that not even a few bytes are left for the operator's user.
func (s *simulation) fillMemory(d time.Duration) {
	if !s.occupy("memory", true) {
		return
	}
	defer s.occupy("memory", false)
	defer s.recordFault("fill memory", "", "")()
	ballast := client.Definition{Limit: 1, ShareBy: "tenant", Limits: &client.Limits{ShareOverrides: map[string]int{}}}
	for i := range 400 { // about a sixteenth of memoryBytes
		ballast.ShareOverrides[fmt.Sprint(i)] = 1
	}
	var names []string
	put := func(by *client.Client) error {
		names = append(names, fmt.Sprint("ballast", len(names)))
		_, err := by.Put(s.t.Context(), names[len(names)-1], ballast, 0)
		return err
	}
	for put(s.operator) == nil {
	}
	_ = put(s.hosts["cleo"].Client) // it may fail during another fault
	time.Sleep(d)
	for _, name := range names {
		for client.IsUnavailable(s.operator.Delete(s.t.Context(), name, false, "")) {
			time.Sleep(s.pace)
		}
	}
}

// occupy keeps two faults from working on one thing. It reports whether it has changed anything.
func (s *simulation) occupy(what string, busy bool) bool {
	s.books.Lock()
	defer s.books.Unlock()
	changed := s.busy[what] != busy
	s.busy[what] = busy
	return changed
}

// recordFault records the beginning of a fault. Call the result when it is over.
func (s *simulation) recordFault(kind, host, server string) (end func()) {
	f := &fault{kind: kind, host: host, server: server, began: time.Now()}
	s.books.Lock()
	defer s.books.Unlock()
	s.faults = append(s.faults, f)
	return func() {
		s.books.Lock()
		defer s.books.Unlock()
		f.ended = time.Now()
	}
}

// faultsBetween returns copies of the matching faults that were in force between two times.
func (s *simulation) faultsBetween(from, to time.Time, matches func(*fault) bool) (found []fault) {
	s.books.Lock()
	defer s.books.Unlock()
	for _, f := range s.faults {
		if matches(f) && !f.began.After(to) && (f.ended.IsZero() || !f.ended.Before(from)) {
			found = append(found, *f)
		}
	}
	return found
}
