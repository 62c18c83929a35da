package server

import (
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/monitor"
)

// The leader samples its semaphores for the console's charts, which /v1/history returns.
//
// s.observe is one tick of the loop that does so, and s.Metrics().Track takes a sample immediately. s.expectStatus sends
// a request, checks the status of the response, and returns its body. The constant db is the path /v1/semaphores/db.

func TestTheLastMinutesAreRemembered(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustAcquire("db", "limit=1")
	s.expectStatus(423, "POST", db+"/acquire", "wait=0")

	// Five samples more are taken than the history keeps.
	var sampled time.Time
	for i := range monitor.SamplesMax + 5 {
		sampled = s.ObserveAsLeader(sampled, time.Now().Add(time.Duration(i)*monitor.SampleEvery))
	}

	var h historyColumns
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/history?semaphore=db", ""), &h)
	assert.Equal(t, "samples of the time", len(h.At), monitor.SamplesMax)
	assert.Equal(t, "samples of the wait", len(h.WaitP99MS), monitor.SamplesMax)
	assert.Equal(t, "first sample of the use", h.InUse[0], 1)

	// The list of all semaphores has a coarser series.
	var all api.List[recentUse]
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/history", ""), &all)
	use := all.Items[0]
	assert.Equal(t, "samples in the list", len(use.InUse), monitor.SamplesMax/monitor.SamplesOfUse)
	assert.Equal(t, "first use in the list", use.InUse[0], 1)
	assert.Equal(t, "first limit in the list", use.Limit[0], 1)
	s.expectStatus(404, "GET", "/v1/history?semaphore=none", "")

	// A deleted semaphore leaves the metrics with the next sample.
	s.expectStatus(204, "DELETE", db+"?break=true", "")
	s.Metrics().Track(nil)
	metrics := s.expectStatus(200, "GET", "/metrics", "")
	assert.Lacks(t, metrics, `permitd_acquires_total{outcome="granted",semaphore="db"}`)
}

func TestATickThatComesAMomentEarlyTakesItsSample(t *testing.T) {
	t.Parallel()
	s := serve(t)
	before := time.Now()
	tick := before.Add(monitor.SampleEvery - time.Millisecond)

	sampled := s.ObserveAsLeader(before, tick)

	if !sampled.Equal(tick) {
		t.Errorf("got the last sample at %v, want %v", sampled, tick)
	}
}

// db is granted every 100 ms. However long a sample is, its span must be 100 ms for each of its grants.
func TestSamplesOfUnequalLengthGiveTheTrueRate(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		const every = 100 * time.Millisecond
		s := serveOnVirtualTime(t)
		time.Sleep(every / 2) // No grant falls on a tick.
		for i := range 400 {
			s.expectStatus(200, "POST", "/v1/release", "lease="+s.mustAcquire("db", "limit=1"))
			time.Sleep(every)
			if i%77 == 76 {
				s.Metrics().Track(nil) // This sample is off the beat, like that of a late tick.
			}
		}

		var h historyColumns
		assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/history?semaphore=db", ""), &h)
		var o overview
		assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/overview", ""), &o)
		recent := o.Items[0].Recent
		spans := slices.Concat(h.SpanMS[1:], recent.SpanMS[1:]) // The first ones began before the traffic.
		for i, grants := range slices.Concat(h.Grants[1:], recent.Grants[1:]) {
			got := time.Duration(spans[i]) * time.Millisecond
			want := time.Duration(grants) * every
			if (got - want).Abs() > every {
				t.Errorf("%d grants: got a span of %v, want %v", grants, got, want)
			}
		}
		if h.SpanMS[0] > monitor.SampleEvery.Milliseconds() {
			t.Errorf("got a first span of %d ms, want one that begins with the election", h.SpanMS[0])
		}
	})
}

// A refusal means that no permit was free. The other four errors count as denials. Outside its own tier, the policy
// gold doubles a request's weight, and denies it if less than a quarter is free.
func TestDenialsAreCountedApartFromRefusals(t *testing.T) {
	t.Parallel()
	s := servePolicies(t)
	s.expectStatus(201, "PUT", "/v1/policies/gold", gold(t))
	s.expectStatus(201, "PUT", db,
		`{"limit":8000,"budgets":{"tokens":{"rate":"9/1h"}},"policy":{"name":"gold","timeout":"500ms"}}`)

	assert.Contains(t, s.expectStatus(422, "POST", db+"/acquire", "permits=4001"), "weight_exceeds_limit")
	assert.Contains(t, s.expectStatus(422, "POST", db+"/acquire", "cost.tokens=10"), "cost_exceeds_burst")
	assert.Contains(t, s.expectStatus(500, "POST", db+"/acquire", "permits=6000"), "policy_failed")
	s.mustAcquire("db", "permits=4000") // This takes all 8,000 permits.
	s.expectStatus(423, "POST", db+"/acquire", "wait=0&attr.tier=gold")
	assert.Contains(t, s.expectStatus(403, "POST", db+"/acquire", ""), "denied_by_policy")
	s.Metrics().Track(nil)

	var h struct{ Grants, Refusals, Denials []int }
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/history?semaphore=db", ""), &h)
	var got [3]int
	for i, series := range [][]int{h.Grants, h.Refusals, h.Denials} {
		for _, n := range series {
			got[i] += n
		}
	}
	if want := [3]int{1, 1, 4}; got != want {
		t.Errorf("grants, refusals and denials: got %v, want %v", got, want)
	}
}
