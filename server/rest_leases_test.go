package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/testio"
)

// These tests cover the list of waiters, and ending a lease by its path.
//
// s.expectStatus sends a request, checks the status of the response, and returns its body. s.mustAcquire returns a
// lease string, which has the form ID.SECRET. The constant db is the path /v1/semaphores/db.

func TestWhoWaitsIsListedInOrder(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustAcquire("db", "limit=2&permits=2")
	for i, priority := range []int{0, 0, 5} {
		go s.doRequest("POST", db+"/acquire", fmt.Sprintf("wait=1m&holder=%d&priority=%d", i, priority))
		s.awaitWaiting(i + 1)
	}

	var line api.List[api.WaiterInfo]
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", db+"/waiters", ""), &line)
	var got []string
	for _, w := range line.Items {
		got = append(got, fmt.Sprintf("holder %s wants %v, %d ahead", w.Holder, w.Permits, w.Ahead))
	}
	assert.Equal(t, "waiters", got, []string{
		"holder 2 wants map[db:1], 0 ahead",
		"holder 0 wants map[db:1], 1 ahead",
		"holder 1 wants map[db:1], 2 ahead",
	})
	s.expectStatus(204, "DELETE", db+"?break=true", "") // This ends the waiting requests.
}

func TestAWaiterIsListedWithTheWeightThatAPolicyGaveIt(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *Config) {
		// This stands for a policy that gives 5 permits the weight 1.
		c.Engine.Weigh = func(a engine.Acquire, _ []engine.Semaphore) (engine.Acquire, error) {
			a.Wants, a.Weighed = []engine.Want{{Semaphore: "db", Permits: 5, Weight: 1}}, true
			return a, nil
		}
	})
	d := engine.Definition{Limit: 5, Paused: true, Policy: engine.Binding{Name: "light"}}
	if _, _, err := s.Engine().Put(t.Context(), "db", d, engine.Condition{}, ""); err != nil {
		t.Fatal(err)
	}

	go s.doRequest("POST", db+"/acquire", "permits=5&wait=1m")
	s.awaitWaiting(1)

	assert.Contains(t, s.expectStatus(200, "GET", db+"/waiters", ""), `"permits":{"db":1}`)
	s.expectStatus(204, "DELETE", db+"?break=true", "")
}

func TestAWholeLeaseStringEndsItsLeaseAndIsNotLogged(t *testing.T) {
	t.Parallel()
	var log testio.Buffer
	s := serve(t, func(c *Config) { c.Log, c.LogRequests = log.Logger(), true })
	broken, revoked := s.mustAcquire("a%2Fb", "limit=2"), s.mustAcquire("a%2Fb", "")

	s.expectStatus(200, "DELETE", pathOfName("a/b")+"/leases/"+broken, "")
	s.expectStatus(200, "POST", pathOfName("a/b")+"/leases/"+revoked+"/revoke", "")
	s.expectStatus(404, "GET", pathOfName(revoked), "")

	if held := s.status("a%2Fb").Leases; held != 1 {
		t.Errorf("got %d leases, want only the revoked one", held)
	}
	for _, lease := range []string{broken, revoked} {
		id, secret, _ := strings.Cut(lease, ".")
		assert.Contains(t, log.String(), "/leases/"+id)
		assert.Lacks(t, log.String(), secret)
	}
}
