package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/testio"
)

func TestWhoWaitsIsListedInOrder(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustAcquire("db", "limit=2&permits=2")
	for i, priority := range []int{0, 0, 5} {
		go s.doRequest("POST", db+"/acquire", fmt.Sprintf("wait=1m&holder=%d&priority=%d", i, priority))
		s.awaitWaiting(i + 1)
	}
	var line list[waiterInfo]
	mustUnmarshal(t, s.expectStatus(200, "GET", db+"/waiters", ""), &line)
	order := ""
	for _, w := range line.Items {
		order += fmt.Sprint(w.Ahead, w.Holder, w.Permits, " ")
	}
	if order != "0 2 map[db:1] 1 0 map[db:1] 2 1 map[db:1] " && order != "02map[db:1] 10map[db:1] 21map[db:1] " {
		t.Errorf("got %q, want the holders 2, 0 and 1, with 0, 1 and 2 ahead and 1 permit of db each", order)
	}
	s.expectStatus(204, "DELETE", db+"?break=true", "")
}

func TestAWaiterIsListedWithTheWeightThatAPolicyGaveIt(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *Config) {
		c.Engine.Weigh = func(a engine.Acquire, _ []engine.Semaphore) (engine.Acquire, error) {
			a.Wants, a.Weighed = []engine.Want{{Semaphore: "db", Permits: 5, Weight: 1}}, true
			return a, nil
		}
	})
	d := engine.Definition{Limit: 5, Paused: true, Policy: engine.Binding{Name: "light"}}
	if _, _, err := s.engine.Put(t.Context(), "db", d, engine.Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	go s.doRequest("POST", db+"/acquire", "permits=5&wait=1m")
	s.awaitWaiting(1)
	assertContains(t, s.expectStatus(200, "GET", db+"/waiters", ""), `"permits":{"db":1}`)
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
		t.Errorf("got %d leases, want 1", held)
	}
	for _, lease := range []string{broken, revoked} {
		if id, secret, _ := strings.Cut(lease, "."); !strings.Contains(log.String(), "/leases/"+id) || strings.Contains(log.String(), secret) {
			t.Errorf("got the log %s, want /leases/%s in it, but not the secret %s", log.String(), id, secret)
		}
	}
}
