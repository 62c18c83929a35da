package server

import (
	"fmt"
	"io"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/monitor"
	"github.com/permitd/permitd/server/internal/testio"
)

// These tests cover the two records of past leases: the history that the API lists, and the lease log that the server
// writes.
//
// s.expectStatus sends a request, checks the status of the response, and returns its body. The header ops carries a
// token for everything, team one for team/*, and narrow one for a/* and z/*. The constant db is the path
// /v1/semaphores/db.

// ann releases a lease in two steps, and bob's lease is revoked with the reason "repair". Then the leader stops. The
// next leader must list both leases, and both acts of the operator: the declaration and the revocation.
func TestLeasesAndActsAreLoggedAndSurviveAChangeOfLeader(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	log := &testio.Buffer{}
	leader, others := awaitLeader(t, serveReplicas(t, 2, func(c *Config) { c.LeaseLog = log.Logger() }))
	s := others[0]
	const definition = `{"slots":["a","b","c"],"share_by":"tenant","budgets":{"tokens":{"rate":"1000/1s"}}}`
	s.expectStatus(201, "PUT", db, definition)
	secret := s.mustAcquire("db", "holder=ann&permits=3&attr.tenant=acme&cost.tokens=12")
	s.expectStatus(200, "POST", "/v1/release", "keep=1&lease="+secret)
	s.expectStatus(200, "POST", "/v1/release", "used.tokens=9&lease="+secret)
	var held api.Grant
	assert.MustUnmarshal(t, s.expectStatus(200, "POST", db+"/acquire", "holder=bob&ttl=1h&attr.tenant=acme"), &held)
	s.revoke(held.ID)
	var events api.List[api.Event]
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/events?semaphore=db", ""), &events)

	failOver(t, leader, s)

	assert.Contains(t, log.String(), "msg=lease semaphore=db", "outcome=shrunk slot_names=b,c",
		"outcome=released slot_names=a share=acme cost.tokens=9")
	assert.Lacks(t, log.String(), secret)

	// The first page has bob's lease, and the second ann's.
	var first leaseHistory
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", db+"/history?since=1h&count=1", ""), &first)
	if len(first.Items) != 1 || first.Next == nil {
		t.Fatalf("got %+v, want one lease and a next page", first)
	}
	assert.Equal(t, "outcome", first.Items[0].Outcome, "held")
	assert.Equal(t, "reason", first.Items[0].Reason, "repair")
	assert.Contains(t, s.expectStatus(200, "GET", db+"/history?count=1&after="+*first.Next, ""),
		`"slots":[1,2],"slot_names":["b","c"],"holder":"ann"`, `"cost":{"tokens":9}`,
		`"next":null`, `"gaps":[],"stored":true`)
	assert.Contains(t, s.expectStatus(200, "GET", db+"/history?at=1h", ""), `"items":[]`)

	// A PUT that changes nothing adds no act, and a flood of other events pushes none out.
	s.expectStatus(200, "PUT", db, definition)
	s.Events().add(api.Event{Type: "leases_expired"})
	before := s.Events().after("")
	for range eventsMax {
		s.Events().add(api.Event{Type: "leases_expired"})
	}
	var kept api.List[api.Event]
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/events?semaphore=db", ""), &kept)
	if len(kept.Items) != 2 || !slices.Equal(kept.Items, events.Items) {
		t.Errorf("got the events %+v, want the two from before the failover: %+v", kept.Items, events.Items)
	}

	// A client can go on from an event of the former leader, and from one that the flood has pushed out.
	ofFormerLeader := events.Items[1].ID
	dropped := before[len(before)-1].ID
	for _, id := range []string{ofFormerLeader, dropped} {
		assert.Contains(t, s.expectStatus(200, "GET", "/v1/events?semaphore=db&after="+id, ""), `"items":[]`)
	}
}

func TestLeaseHistoryRefusesBadTimesAndOtherPeoplesSemaphores(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	s.expectStatus(403, "GET", db+"/history", "", team)
	s.expectStatus(401, "GET", db+"/history", "")
	for _, query := range []string{
		"at=03:00", "since=-1h", "until=x", "at=1h&since=2h", "since=1h&until=2h", "after=x", "count=1001",
	} {
		s.expectStatus(400, "GET", db+"/history?"+query, "", ops)
	}
}

// The first lease uses 9 of 10 tokens. The second is over the limit, and is granted since db only observes.
func TestTheLeaseLogHasTheMarkAndTheCostOfALeaseOverTheLimit(t *testing.T) {
	t.Parallel()
	log := &testio.Buffer{}
	s := serve(t, func(c *Config) { c.LeaseLog = log.Logger() })
	s.expectStatus(201, "PUT", db, `{"budgets":{"tokens":{"rate":"10/24h"}},"observe_only":true}`)
	s.expectStatus(200, "POST", "/v1/release", "used.tokens=9&lease="+s.mustAcquire("db", "cost.tokens=5"))

	over := s.mustAcquire("db", "permits=2&cost.tokens=5")
	s.expectStatus(200, "POST", "/v1/release", "keep=1&lease="+over)
	s.expectStatus(200, "POST", "/v1/release", "used.tokens=70&lease="+over)

	testenv.AwaitText(t, "outcome=released over_limit=true cost.tokens=70\n", log.String)
	assert.Contains(t, log.String(), "outcome=released cost.tokens=9\n", "outcome=shrunk over_limit=true\n")
}

// The log goes to a pipe that nobody empties, and its queue is full. Three leases then end, and their lines are
// dropped.
func TestABlockedLeaseLogDelaysNoGrantAndCountsWhatItDrops(t *testing.T) {
	t.Parallel()
	out, in := io.Pipe()
	defer func() { _ = out.Close() }()
	s := serve(t, func(c *Config) { c.LeaseLog = slog.New(slog.NewTextHandler(in, nil)) })
	s.LeaseLog().Add(engine.HistoryEntry{})
	late := time.AfterFunc(testenv.Patience, func() { _ = out.Close() })
	_, _ = out.Read(make([]byte, 1)) // The rest of this line blocks the log.
	if !late.Stop() {
		t.Fatal("timed out waiting for the first byte of the log")
	}
	for range monitor.LeaseLogMax {
		s.LeaseLog().Add(engine.HistoryEntry{})
	}

	for range 3 {
		s.expectStatus(200, "POST", "/v1/release", "lease="+s.mustAcquire("db", "limit=1"))
	}
	s.mustAcquire("db", "limit=1")
	assert.Contains(t, s.expectStatus(200, "GET", "/metrics", ""), "permitd_lease_log_dropped_total 3")
}

// a/1 has leases of its own, and leases that also span the semaphore foreign, one ended and one held. Neither a page
// nor its cursor may give away anything of foreign.
func TestANarrowTokenLearnsNothingForeignFromPagesOfTheLeaseHistory(t *testing.T) {
	t.Parallel()
	s := serveTeam(t)
	s.expectStatus(201, "PUT", pathOfName("a/1"), "limit=9", ops)
	s.expectStatus(201, "PUT", pathOfName("foreign"),
		`{"slots":["foreign1","foreign2","foreign3"],"budgets":{"foreign":{"rate":"99/1h"}}}`, ops)
	var want []string
	for _, held := range []bool{false, true} {
		s.expectStatus(200, "POST", pathOfName("a/1")+"/acquire", "holder=own&ttl=1h", narrow)
		var both, other struct{ Lease string }
		const spanning = `{"permits":{"foreign":1,"a/1":1},"holder":"both","ttl":"1h"}`
		assert.MustUnmarshal(t, s.expectStatus(200, "POST", "/v1/acquire", spanning, ops), &both)
		assert.MustUnmarshal(t, s.expectStatus(200, "POST", pathOfName("foreign")+"/acquire", "holder=foreign", ops), &other)
		s.expectStatus(200, "POST", "/v1/release", "lease="+other.Lease)
		if !held {
			s.expectStatus(200, "POST", "/v1/release", "lease="+both.Lease)
		}
		want = append(want, "both", "own")
	}

	var holders []string
	for after := new("0"); after != nil; {
		var page leaseHistory
		text := s.expectStatus(200, "GET", pathOfName("a/1")+"/history?count=1&after="+*after, "", narrow)
		assert.MustUnmarshal(t, text, &page)
		assert.Lacks(t, text, "foreign")
		if len(page.Items) != 1 {
			t.Fatalf("got %s, want one lease", text)
		}
		if page.Next != nil && *page.Next != fmt.Sprint(page.Items[0].Fence) {
			t.Fatalf("got %s, want as next either nothing or that lease's fence", text)
		}
		holders = append(holders, page.Items[0].Holder)
		after = page.Next
	}
	assert.Equal(t, "holders, the newest first", holders, want)
	s.expectStatus(403, "GET", pathOfName("foreign")+"/history", "", narrow)
}
