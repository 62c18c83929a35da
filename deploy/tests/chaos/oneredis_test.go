package chaos

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

func TestTwoServersOnOneManagedRedisServeThroughFailoversAndNewPasswords(t *testing.T) {
	w := newWorld(t)
	m := w.startOnManagedRedis(2)
	u := newUsers(w)
	// The lag is short, since a busy machine adds to it. `make chaos` has a longer one.
	for i, fault := range m.faults(500 * time.Millisecond) {
		// What is granted and spent from now on is missing on the standby.
		m.detach()
		u.takeMore()
		m.changePassword()
		what, undo := fault(w, newRand(i))
		w.logEvent("%s", what)
		time.Sleep(time.Second)
		undo()
		u.expectNothingLost(what)
	}

	for _, r := range w.servers {
		r.Stop(syscall.SIGTERM)
		r.start()
		m.settle()
	}
	u.expectNothingLost("a rolling restart")
	u.releaseAll()
	for _, r := range w.servers {
		log, err := os.ReadFile(r.LogFile)
		if err != nil || bytes.Contains(log, []byte(passwordPrefix)) {
			t.Errorf("%s: got the error %v and this log, want no password in it:\n%s", r.name, err, log)
		}
	}
}

const (
	dbLimit = 100
	monthly = 1000
)

// users hold leases of the semaphore db, which has a policy, and spend the quota of api.
type users struct {
	w       *world
	grants  []client.Grant  // grants are held over REST.
	holders []*client.Lease // holders use the WebSocket.
	spent   int64
}

var gold = map[string]string{"tier": "gold"}

// lasting is a request whose wait and TTL outlast a slow failover.
func lasting(attributes map[string]string) client.Request {
	return client.Request{TTL: time.Hour, Wait: testenv.Patience, Timeout: testenv.Patience, Attributes: attributes}
}

func newUsers(w *world) *users {
	u := &users{w: w}
	c := w.servers[0].client
	ctx := w.t.Context()
	module, err := os.ReadFile("../../../policies/guests/c/gold.wasm")
	u.must("reading the policy", err)
	_, err = c.PutPolicy(ctx, "gold", bytes.NewReader(module))
	u.must("uploading the policy", err)
	binding := &client.Binding{Name: "gold", Timeout: "500ms"}
	_, err = c.Put(ctx, "db", client.Definition{Limit: dbLimit, Policy: binding}, 0)
	u.must("creating db", err)
	_, err = c.Put(ctx, "api", monthlyQuota(), 0)
	u.must("creating api", err)
	return u
}

// monthlyQuota defines a semaphore with the quota "calls".
func monthlyQuota() client.Definition {
	// The month must not end during the test. In Tokyo it ends nine hours earlier.
	zone := "UTC"
	if now := time.Now().UTC(); now.Add(time.Hour).Month() != now.Month() {
		zone = "Asia/Tokyo"
	}
	quota := map[string]client.Budget{"calls": {Quota: monthly, Per: "month", Zone: zone}}
	return client.Definition{Limits: &client.Limits{Budgets: quota}}
}

func (u *users) must(what string, err error) {
	u.w.t.Helper()
	if err != nil {
		u.w.t.Fatalf("%s: got %v, want no error", what, err)
	}
}

// takeMore takes a lease of each kind through each server, and spends some of the quota.
func (u *users) takeMore() {
	ctx := u.w.t.Context()
	for _, r := range u.w.servers {
		grant, err := r.client.Grant(ctx, "db", lasting(gold))
		u.must("a grant over REST", err)
		u.grants = append(u.grants, grant)
		holder, err := r.client.Acquire(ctx, "db", lasting(gold))
		u.must("a grant over the WebSocket", err)
		u.holders = append(u.holders, holder)
		u.spend(r, "before a fault")
	}
}

// spend spends one call, and checks the balance. Without a key, a call that meets a new leader may be charged twice.
func (u *users) spend(r *server, when string) {
	request := client.Request{Key: fmt.Sprint(u.spent), Cost: map[string]int64{"calls": 1}, Timeout: testenv.Patience}
	consumed, err := r.client.Consume(u.w.t.Context(), "api", request)
	u.must("spending "+when, err)
	u.spent++
	if got := consumed.Budgets["calls"].Remaining; got != monthly-u.spent {
		u.w.t.Errorf("%s: %d of the quota remain, want %d", when, got, monthly-u.spent)
	}
}

func (u *users) expectNothingLost(after string) {
	t := u.w.t
	ctx := u.w.t.Context()
	when := fmt.Sprintf("after %q", after)
	for _, holder := range u.holders {
		if err := holder.Context().Err(); err != nil {
			t.Fatalf("%s: a holder's context has ended with %v, want it to keep its lease", when, err)
		}
	}
	for _, r := range u.w.servers {
		u.spend(r, when)
		for _, grant := range u.grants {
			_, err := r.client.Renew(ctx, grant.Secret, 0)
			u.must("a renewal "+when, err)
		}
		// The policy doubles the weight of others than gold clients.
		grant, err := r.client.Grant(ctx, "db", lasting(nil))
		u.must("a grant "+when, err)
		// A server can pass on grants before the nodes have told it who leads. Until then it answers a read with 503.
		var db client.Semaphore
		testenv.Await(t, r.name+" knows the leader "+when, func() (string, bool) {
			db, err = r.client.Semaphore(ctx, "db")
			p, refused := errors.AsType[*client.Problem](err)
			return fmt.Sprint(err), !refused || p.Kind != "no_leader" && p.Kind != "quorum_unavailable"
		})
		u.must("reading db "+when, err)
		if want := len(u.grants) + len(u.holders) + 2; db.Status.InUse != want {
			t.Errorf("%s: %d permits are in use, want %d", when, db.Status.InUse, want)
		}
		_, err = r.client.Release(ctx, grant.Secret, 0)
		u.must("a release "+when, err)
	}
}

func (u *users) releaseAll() {
	for _, holder := range u.holders {
		u.must("a holder's release", holder.Release())
	}
	for _, grant := range u.grants {
		_, err := u.w.roaming.Release(u.w.t.Context(), grant.Secret, 0)
		u.must("a release over REST", err)
	}
}
