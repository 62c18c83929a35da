package server

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/assert"
)

// These tests cover what callers learn of a holder: from held_by in a refusal, which needs the scope read, and from the
// list of leases.
//
// withUsers adds two tokens, whose headers are ops and ci. ops may do everything, and ci may only lease. The constant
// db is the path /v1/semaphores/db.

// onlyLease returns the one item in the list of db's leases.
func onlyLease(s *replica, headers ...string) message {
	s.t.Helper()
	var list struct{ Items []message }
	assert.MustUnmarshal(s.t, s.expectStatus(200, "GET", db+"/leases", "", headers...), &list)
	if len(list.Items) != 1 {
		s.t.Fatalf("got the leases %v, want one", list.Items)
	}
	return list.Items[0]
}

// refusalsOfEachWay asks for db, which must be full, over REST, hold streams and the lease channel.
func refusalsOfEachWay(s *replica, token string) map[string]message {
	s.t.Helper()
	var rest, hold message
	assert.MustUnmarshal(s.t, s.expectStatus(423, "POST", db+"/acquire", "wait=0", token), &rest)
	assert.MustUnmarshal(s.t, s.expectStatus(423, "POST", db+"/hold", "wait=0", token), &hold)
	w := s.open(token)
	w.expect("welcome")
	w.send(`{"type":"acquire","ref":"1","semaphore":"db","wait":"0s"}`)
	return map[string]message{"REST": rest, "a hold stream": hold, "the channel": w.expect("refused")}
}

func TestARefusalNamesTheHolderOnlyToReadersAtAFollowerAndAfterAFailover(t *testing.T) {
	t.Parallel()
	leader, others := awaitLeader(t, serveReplicas(t, 2, withUsers(t)))
	s := others[0]
	leader.expectStatus(201, "PUT", "/v1/templates/d*", "limit=1", ops)
	s.expectStatus(200, "POST", db+"/acquire", "ttl=10m&holder=nightly", ci)
	want := message{"id": onlyLease(leader, ops)["id"], "holder": "nightly", "principal": "ci"}
	check := func() {
		for way, refusal := range refusalsOfEachWay(s, ops) {
			got, named := refusal["held_by"].(message)
			assert.Equal(t, way+" names the holder", named, true)
			hasFields(t, got, want)
			assert.Lacks(t, refusal["detail"].(string), "nightly")
		}
		for way, refusal := range refusalsOfEachWay(s, ci) {
			assert.Equal(t, "held_by without the scope read, over "+way, refusal["held_by"], nil)
		}
		assert.Lacks(t, s.expectStatus(429, "POST", db+"/consume", "", ops), "held_by")
	}

	check()
	testenv.NoError(t, leader.Shutdown(t.Context()))
	s.awaitOK("/leader")
	s.awaitOK("/v1/templates", ops)
	check()
}

// ops waits in three ways, and meanwhile its entry in the token file is replaced. Then the waits time out.
func TestARefusalNamesTheHolderOnlyIfTheWaiterStillMayRead(t *testing.T) {
	t.Parallel()
	withoutRead := strings.Replace(opsEntry, ", read", "", 1)
	for entry, wantNamed := range map[string]bool{opsEntry: true, withoutRead: false} {
		testenv.VirtualTime(t, func(t *testing.T) {
			s := serveOnVirtualTime(t, withUsers(t))
			s.expectStatus(200, "POST", db+"/acquire", "limit=1&ttl=10m", ci)
			rest := make(chan string, 1)
			go func() { rest <- s.doRequest("POST", db+"/acquire", "wait=2s", ops).Body.String() }()
			hold := s.openHoldStream("wait=2s", ops)
			w := s.open(ops)
			w.expect("welcome")
			w.send(`{"type":"acquire","ref":"1","semaphore":"db","wait":"2s"}`)
			w.expect("waiting")
			synctest.Wait()

			testenv.NoError(t, s.config.Tokens.Replace([]byte(entry+ciEntry)))

			var overREST message
			assert.MustUnmarshal(t, <-rest, &overREST)
			refusals := map[string]message{
				"REST":    overREST,
				"hold":    hold.expect("refused"),
				"channel": w.expect("refused"),
			}
			for way, refusal := range refusals {
				hasFields(t, refusal, message{"kind": "no_permit"})
				assert.Equal(t, way+" names the holder", refusal["held_by"] != nil, wantNamed)
			}
		})
	}
}

func TestTheListOfLeasesKeepsTheTimeOfAGrantThroughAnOutage(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		first := serveOnVirtualTime(t)
		first.mustAcquire("db", "limit=1&ttl=10m")
		want := message{"granted_at": time.Now().UTC().Truncate(time.Millisecond).Format(time.RFC3339Nano)}
		// On virtual time, the next leader's clock would otherwise begin in the very nanosecond of the grant.
		time.Sleep(time.Second)
		first.mustAcquire("other", "limit=1")
		testenv.NoError(t, first.Shutdown(t.Context()))

		time.Sleep(time.Hour)
		s := serveOnVirtualTime(t, func(c *Config) { c.Engine.Nodes = first.config.Engine.Nodes })

		listed := onlyLease(s)
		var revoked, broken message
		assert.MustUnmarshal(t, s.expectStatus(200, "POST", db+"/leases/"+listed["id"].(string)+"/revoke", ""), &revoked)
		assert.MustUnmarshal(t, s.expectStatus(200, "DELETE", db+"/leases/"+listed["id"].(string), ""), &broken)
		for _, got := range []message{listed, revoked, broken} {
			hasFields(t, got, want)
		}
	})
}

func TestTheListOfLeasesSaysKeptOnlyWhileTheHolderIsConnected(t *testing.T) {
	t.Parallel()
	s := serve(t)
	w := s.open()
	w.expect("welcome")
	w.send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1,"ttl":"10m","grace":"10m"}`)
	lease := w.expect("granted")["lease"]
	hasFields(t, onlyLease(s), message{"kept": true})

	testenv.NoError(t, w.Close())
	testenv.Await(t, "the lease is not kept", func() (message, bool) {
		listed := onlyLease(s)
		return listed, listed["kept"] == nil
	})

	w = s.open()
	w.expect("welcome")
	w.send(`{"type":"attach","ref":"1","lease":%q}`, lease)
	s.awaitText(`"kept":true`, db+"/leases")
}
