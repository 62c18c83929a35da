package server

import (
	"sync"
	"time"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/cluster"
	"github.com/permitd/permitd/server/internal/monitor"
)

// policyReloadDelay is the pause before a new leader tries again to read the policies.
const policyReloadDelay = 100 * time.Millisecond

// watchLeadership loads the policies whenever this server becomes the leader. It closes leaderReady once a leader is
// known and no loading is left to do. It runs until the server stops.
func (s *Server) watchLeadership() {
	markReady := sync.OnceFunc(func() { close(s.leaderReady) })
	for s.ctx.Err() == nil {
		leader, changed := s.engine.Leader()
		var retry <-chan time.Time
		if leader.Self && s.cfg.Policies != nil {
			if err := s.cfg.Policies.Lead(s.ctx, s.engine); err != nil {
				s.log.Debug("the policies cannot be read yet", "error", err)
				retry = time.After(policyReloadDelay)
			}
		}
		if leader.ID != "" && retry == nil {
			markReady()
		}
		select {
		case <-changed:
		case <-retry:
		case <-s.ctx.Done():
		}
	}
}

// tick runs the server's periodic work once a second, until the server stops.
func (s *Server) tick() {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	var o observer
	warned := map[string]time.Time{}
	for {
		select {
		case now := <-ticker.C:
			s.channels.Tick(now)
			s.observe(&o, now)
			s.warnOfOverload(warned, now)
		case <-s.ctx.Done():
			return
		}
	}
}

// observer is what observe remembers from one tick to the next.
type observer struct {
	leads   bool
	sampled time.Time
	// states has the state in which each node was last seen.
	states map[string]string
	// loads is the last result of Monitor.Track, which its next call needs.
	loads map[string]float64
}

// observe records what happens without a request: an election, changes of nodes, expired leases, and the samples for
// charts. Only the leader records them.
func (s *Server) observe(o *observer, now time.Time) {
	leader, _ := s.engine.Leader()
	if leader.Self && !o.leads {
		s.events.Add(api.Event{Type: "leader_elected", Node: cluster.AddressIn(leader.Announce)})
		o.states = nil
	}
	o.leads = leader.Self
	if !o.leads {
		return
	}
	s.work.Go(s.events.Sync)
	previous := o.states
	o.states = map[string]string{}
	for _, n := range s.engine.Nodes() {
		o.states[n.Name] = n.State
		if previous != nil && previous[n.Name] != n.State {
			s.events.Add(api.Event{Type: "node_changed", Node: n.Name, State: n.State, Reason: n.Reason})
		}
	}
	for semaphore, count := range s.metrics.TakeExpired() {
		s.events.Add(api.Event{Type: "leases_expired", Semaphore: semaphore, Count: count})
	}
	// A sample is due every fifth tick. Ticks jitter, so without the rounding many samples would wait for a sixth.
	if now.Sub(o.sampled).Round(time.Second) < monitor.SampleEvery {
		return
	}
	o.sampled = now
	o.loads = s.metrics.Track(o.loads)
	s.denials.Sample(s.metrics)
}
