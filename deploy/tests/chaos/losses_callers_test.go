package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/deploy/internal/judge"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// Each case of the table of losses has the same callers. In the older data, the semaphore db has the limit 3 and one
// lease with a key, and the quota of api is full. Then that lease is released, the limit is lowered to 2, half of the
// quota is spent, and two holders take both permits. The loss undoes all that, while contenders ask for the permits.

const (
	olderLimit   = 3
	loweredLimit = 2

	// keyedTTL is the longest TTL in the older data. A pause that covers only this TTL ends while the holders work.
	keyedTTL     = 8 * time.Second
	contenderTTL = 3 * time.Second

	// stepInterval is the time between two attempts of a caller, and between two steps of a holder's work.
	stepInterval = 250 * time.Millisecond
)

// These numbers name the callers in the history. A contender has the number of its server.
const (
	channelHolder = 10
	restHolder    = 11
)

var keyedRequest = client.Request{Key: "repeated", TTL: keyedTTL, Wait: client.NoWait}

// callers are the holders, the contenders and the operator of one case.
type callers struct {
	*world
	// ctx ends the holders and the contenders.
	ctx        context.Context
	cancel     context.CancelFunc
	holders    sync.WaitGroup
	contenders sync.WaitGroup
	// excepted is set while the guarantees allow a second grant. Of a lease asked for then, only the fence is judged.
	excepted atomic.Bool
	// keyGranted is set once the repeated key has got a lease.
	keyGranted atomic.Bool
}

func newCallers(w *world) *callers {
	ctx, cancel := context.WithCancel(w.t.Context())
	return &callers{world: w, ctx: ctx, cancel: cancel}
}

// stop ends all holders and contenders, after which the history is complete.
func (c *callers) stop() {
	c.cancel()
	c.holders.Wait()
	c.contenders.Wait()
}

// retry repeats a call until it succeeds, because a busy machine can cause an election at any time.
func (c *callers) retry(what string, call func(context.Context) error) {
	c.t.Helper()
	testenv.Await(c.t, what, func() (string, bool) {
		ctx, cancel := context.WithTimeout(c.t.Context(), testenv.Patience)
		defer cancel()
		err := call(ctx)
		if err != nil {
			time.Sleep(stepInterval)
		}
		return fmt.Sprint(err), err == nil
	})
}

// awaitServing waits until a leader answers through each of the servers, which it does during a pause too.
func (c *callers) awaitServing(servers ...*server) {
	for _, r := range servers {
		c.retry(r.name+" reaches a leader", func(ctx context.Context) error {
			_, err := r.client.Grant(ctx, "unknown", client.Request{Wait: client.NoWait})
			if errors.Is(err, client.ErrUnknownSemaphore) {
				return nil
			}
			return err
		})
	}
}

func (c *callers) define(name string, definition client.Definition) {
	c.retry(name+" is defined", func(ctx context.Context) error {
		_, err := c.servers[0].client.Put(ctx, name, definition, 0)
		return err
	})
}

// writeOlderData makes the data that a snapshot has, and returns the lease of keyedRequest.
func (c *callers) writeOlderData() (keyed client.Grant) {
	c.define("db", client.Definition{Limit: olderLimit})
	c.define("api", monthlyQuota())
	// A first election that a slow machine interrupts can count as a loss, after which a new quota starts empty.
	c.retry("the quota is full", func(ctx context.Context) error {
		_, err := c.servers[0].client.Refill(ctx, "api", client.Refill{})
		return err
	})
	c.retry("the key has a lease", func(ctx context.Context) (err error) {
		keyed, err = c.servers[0].client.Grant(ctx, "db", keyedRequest)
		return err
	})
	return keyed
}

// writeNewerData makes the changes that a snapshot lacks.
func (c *callers) writeNewerData(keyed client.Grant) {
	server := c.servers[0].client
	// If the release fails, the lease expires, which serves as well.
	_, _ = server.Release(c.ctx, keyed.Secret, 0)
	c.define("db", client.Definition{Limit: loweredLimit})
	c.retry("half of the quota is spent", func(ctx context.Context) error {
		_, err := server.Consume(ctx, "api", client.Request{Key: "half", Cost: map[string]int64{"calls": monthly / 2}})
		return err
	})
}

func validity(g client.Grant) time.Duration { return time.Duration(g.ValidityMS) * time.Millisecond }

// grantOverREST returns the lease and the lease string for holdOverREST.
func (c *callers) grantOverREST() (l lease, secret string) {
	l = lease{semaphore: "db", holder: restHolder, asked: c.now()}
	var grant client.Grant
	c.retry("the holder over REST has a lease", func(ctx context.Context) (err error) {
		grant, err = c.servers[0].remote.Grant(ctx, "db", client.Request{Key: "holder", TTL: *holderTTL})
		return err
	})
	l.granted(c.now(), grant)
	l.until = l.asked + validity(grant)
	return l, grant.Secret
}

// holdOverREST renews a lease once, and starts a holder that works until the validity has passed.
func (c *callers) holdOverREST(l lease, secret string) {
	sent := c.now()
	if renewed, err := c.servers[0].remote.Renew(c.ctx, secret, 0); err == nil {
		l.until = sent + validity(renewed)
	}
	c.history.add(l)
	c.logEvent("the holder over REST works until %.3f s", l.until.Seconds())
	c.holders.Go(func() {
		for c.now() < l.until && c.ctx.Err() == nil {
			c.use(l)
			time.Sleep(stepInterval)
		}
	})
}

// holdOverChannel starts a holder that works for as long as the Go client trusts its lease.
func (c *callers) holdOverChannel() {
	l := lease{semaphore: "db", holder: channelHolder, asked: c.now()}
	held, err := c.servers[0].remote.Acquire(c.ctx, "db", client.Request{TTL: *holderTTL, Timeout: testenv.Patience})
	if err != nil {
		c.t.Fatalf("the holder on the Go client: got %v, want a lease", err)
	}
	l.granted(c.now(), held.Grant)
	c.holders.Go(func() {
		for held.Context().Err() == nil {
			now := c.now()
			if left := held.Validity(); left > 0 {
				l.until = now + left
			}
			c.use(l)
			time.Sleep(stepInterval)
		}
		c.history.add(l)
	})
}

// startContender starts a caller that asks one server for a permit again and again, and repeats the key in between.
func (c *callers) startContender(r *server) {
	number := slices.Index(c.servers, r)
	began := c.now()
	c.contenders.Go(func() {
		for c.ctx.Err() == nil {
			c.repeatKey(r, lease{semaphore: "db", holder: number, asked: began})
			if err := c.contend(r, number); err != nil {
				c.history.fail(errorKind(err))
			}
			sleep(c.ctx, time.Second)
		}
	})
}

// repeatKey repeats the request whose lease was released after the snapshot. Older data brings that lease back, but
// a holder has its permit. Only the first grant is recorded, since all contenders would rightly get the same lease.
func (c *callers) repeatKey(r *server, l lease) {
	if c.keyGranted.Load() || c.excepted.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
	defer cancel()
	sent := c.now()
	grant, err := r.client.Grant(ctx, "db", keyedRequest)
	if err == nil && c.keyGranted.CompareAndSwap(false, true) {
		c.logEvent("the repeated key has got a lease through %s", r.name)
		l.until = sent + validity(grant)
		c.useAndRelease(ctx, r, l, grant)
	}
}

// contend asks a server for a permit once, and gives it back. If db was lost, the request creates it.
func (c *callers) contend(r *server, number int) error {
	ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
	defer cancel()
	excepted := c.excepted.Load()
	l := lease{semaphore: "db", holder: number, asked: c.now()}
	request := client.Request{TTL: contenderTTL, Wait: time.Second}
	grant, err := r.client.Grant(ctx, "db", request)
	if errors.Is(err, client.ErrUnknownSemaphore) {
		request.Limit = loweredLimit
		grant, err = r.client.Grant(ctx, "db", request)
	}
	if err != nil {
		return err
	}
	if !excepted {
		l.until = l.asked + validity(grant)
	}
	c.useAndRelease(ctx, r, l, grant)
	return nil
}

// useAndRelease records a grant, and does one step of work with it unless l.until has passed.
func (c *callers) useAndRelease(ctx context.Context, r *server, l lease, grant client.Grant) {
	l.granted(c.now(), grant)
	c.use(l)
	l.until = min(l.until, c.now())
	c.history.add(l)
	_, _ = r.client.Release(ctx, grant.Secret, 0) // If this fails, the lease expires.
}

// status returns what permitd nodes would print.
func (c *callers) status(r *server) (status client.Nodes) {
	c.retry(r.name+" lists the nodes", func(ctx context.Context) (err error) {
		status, err = r.client.Nodes(ctx)
		return err
	})
	return status
}

func (c *callers) remainingPause(r *server) time.Duration {
	return time.Duration(c.status(r).RestingMS) * time.Millisecond
}

// expectGrantsBy checks that the pause is no longer than pauseMax, and that each server grants by the deadline.
func (c *callers) expectGrantsBy(deadline, pauseMax time.Duration) {
	if pause := c.remainingPause(c.servers[0]); pause.Truncate(time.Second) > pauseMax {
		c.t.Errorf("grants pause for %v, want at most %v", pause, pauseMax)
	}
	for number, r := range c.servers {
		err := c.contend(r, number)
		for err != nil && c.now() < deadline {
			time.Sleep(stepInterval)
			err = c.contend(r, number)
		}
		if c.now() >= deadline {
			c.t.Errorf("%s at %v: got the error %v, want a grant by %v", r.name, c.now(), err, deadline)
			return
		}
	}
	c.logEvent("all servers grant again")
}

func (c *callers) currentLimit() int {
	var db client.Semaphore
	c.retry("db can be read", func(ctx context.Context) (err error) {
		db, err = c.servers[0].client.Semaphore(ctx, "db")
		return err
	})
	return db.Definition.Limit
}

// expectWarning checks that the operator is told, after older data has brought back an earlier limit.
func (c *callers) expectWarning(limit int) {
	what := fmt.Sprintf("permitd nodes warns of outdated data, since the limit is %d and not %d", limit, loweredLimit)
	testenv.Await(c.t, what, func() (client.Nodes, bool) {
		status := c.status(c.servers[0])
		return status, status.Warning != ""
	})
}

// expectNoSecondHolder judges what the callers were told, and the work that they did. Call stop first.
func (c *callers) expectNoSecondHolder(limit int) {
	for _, wrong := range c.history.check(map[string]int{"db": limit}) {
		c.t.Errorf("the history breaks a guarantee: %v", wrong)
	}
	holders, err := judge.Check(c.workFile("db"), limit)
	if err != nil {
		c.t.Error(err)
		return
	}
	c.logEvent("the judge saw %d holders work, with the limit %d; refusals: %v", holders, limit, c.history.failures)
}

// expectQuotaNotRefilled defines api again, as an import would, and tries to spend more than was left of its quota.
func (c *callers) expectQuotaNotRefilled() {
	c.define("api", monthlyQuota())
	const cost = monthly/2 + 1
	c.retry("the quota decides a consume", func(ctx context.Context) error {
		_, err := c.servers[0].client.Consume(ctx, "api", client.Request{Cost: map[string]int64{"calls": cost}})
		if err == nil {
			c.t.Errorf("spent %d before the loss and %d after it, want %d at most in all", monthly/2, cost, monthly)
		}
		if p, ok := errors.AsType[*client.Problem](err); ok && p.Cause == "budget" {
			return nil
		}
		return err
	})
}
