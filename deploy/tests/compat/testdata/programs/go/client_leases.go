package main

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/permitd/permitd/server/client"
)

func waitAndLose(ctx context.Context, c *client.Client) {
	first := must(c.Acquire(ctx, "ci/db", client.Request{Limit: 2, Permits: 2, TTL: time.Hour, Holder: "ann"}))
	expect(fmt.Sprint(first.Permits[0].Slots) == "[0 1]" && first.Validity() > 0, first.Grant)
	p := problem(c.Acquire(ctx, "ci/db", client.Request{Wait: client.NoWait}))
	expect(p.Kind == client.KindNoPermit && p.Cause == client.CausePermits && p.InUse == 2, p)
	expect(p.HeldBy.Holder == "ann", p)
	p = problem(c.Grant(ctx, "ci/db", client.Request{Limit: 3}))
	expect(p.Kind == "limit_mismatch", p)

	waiting, granted := make(chan client.Waiting, 100), make(chan *client.Lease)
	both := client.Request{Limit: 2, Also: map[string]int{"gpu": 1}, Waiting: func(w client.Waiting) { waiting <- w }}
	go func() { granted <- must(c.Acquire(ctx, "ci/db", both)) }()
	<-waiting
	waiters := must(c.Waiters(ctx, "ci/db"))
	expect(len(waiters) == 1, waiters)
	check(first.Release())
	second := <-granted
	expect(second.Fence > first.Fence && len(second.Permits) == 2, second.Grant)

	must(c.Break(ctx, "gpu", second.ID, "stuck"))
	<-second.Context().Done()
	lost, _ := errors.AsType[*client.LostError](context.Cause(second.Context()))
	expect(lost.Reason == "broken", lost)
	expect(len(must(c.Events(ctx, "gpu"))) > 0, "no events")
}

func renewAndReleaseInParts(ctx context.Context, c *client.Client) {
	must(c.Put(ctx, "parts", client.Definition{Limit: 3, TTL: "20m", MinHold: "1h", PriorityStep: "1m"}, 0))
	request := client.Request{Permits: 3, Key: "parts"}
	held := must(c.Grant(ctx, "parts", request))
	expect(must(c.Grant(ctx, "parts", request)).ID == held.ID, "the key got a second lease")
	expect(must(c.Renew(ctx, held.Secret, 0)).ID == held.ID, held)
	var leases []client.LeaseInfo
	for lease, err := range c.Leases(ctx, client.LeaseFilter{Semaphore: "parts"}) {
		leases = append(leases, must(lease, err))
	}
	expect(len(leases) == 1 && leases[0].ID == held.ID && leases[0].Permits[0].Weight == 3, leases)

	var logged strings.Builder
	slog.New(slog.NewJSONHandler(&logged, nil)).Info("granted", "lease", held)
	expect(strings.Contains(logged.String(), held.ID) && !strings.Contains(logged.String(), held.Secret), &logged)

	released := must(c.Release(ctx, held.Secret, 1))
	expect(released.Weight == 1, released)
	must(c.Release(ctx, held.Secret, 0))
	parts := must(c.Semaphore(ctx, "parts"))
	expect(parts.Status.InUse == 0 && parts.Status.Cooling > 0 && parts.Definition.PriorityStep == "1m", parts)
}

// giveUpWaiting checks that calls which time out or are cancelled leave nothing behind, not even their key.
func giveUpWaiting(ctx context.Context, c *client.Client) {
	held := must(c.Acquire(ctx, "busy", client.Request{Limit: 1, ReleaseOnDisconnect: true, StopGrace: time.Second}))
	_, err := c.Acquire(ctx, "busy", client.Request{Timeout: 300 * time.Millisecond})
	expect(errors.Is(err, client.ErrNoPermit) || errors.Is(err, client.ErrUnavailable), err) // The machine may be slow.

	request := client.Request{Key: "nightly", Wait: time.Minute}
	briefly, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	_, err = c.Acquire(briefly, "busy", request)
	expect(err != nil, "a second permit")

	check(held.Release())
	next := must(c.Acquire(ctx, "busy", request))
	expect(next.Fence > held.Fence, next.Grant)
}

// releaseWhileWaiting calls the client from Waiting, to release the permit that its own request waits for.
func releaseWhileWaiting(ctx context.Context, c *client.Client) {
	first := must(c.Acquire(ctx, "lock", client.Request{Limit: 1}))
	releaseFirst := func(client.Waiting) { check(first.Release()) }
	must(c.Acquire(ctx, "lock", client.Request{Wait: time.Minute, Waiting: releaseFirst}))
}

func useExclusiveKey(ctx context.Context, c *client.Client) {
	request := client.Request{Limit: 2, Key: "exclusive", Wait: client.NoWait}
	held := must(c.Acquire(ctx, "exclusive", request))
	other := must(client.New(client.Config{URL: serverURL}))
	defer other.Close()
	p := problem(other.Acquire(ctx, "exclusive", request))
	expect(p.Kind == "key_in_use", p)
	check(held.Release())
}

// runAgain takes a lease over by its key, and leaves the job unfinished, so that the key gets a new lease.
func runAgain(ctx context.Context, c *client.Client) {
	request := client.Request{Limit: 1, Key: "again", TakeOver: true}
	other := must(client.New(client.Config{URL: serverURL}))
	defer other.Close()
	first := must(other.Acquire(ctx, "again", request))
	second := must(c.Acquire(ctx, "again", request))
	<-first.Context().Done()

	second.MarkUnfinished()
	check(second.Release())
	third := must(c.Acquire(ctx, "again", request))
	expect(third.Fence > second.Fence, third.Grant)
	check(third.ReleaseAsync())
}

func poll(ctx context.Context, c *client.Client) {
	held := must(c.Grant(ctx, "polled", client.Request{Limit: 1, TTL: time.Hour}))
	poller := client.Request{Key: "poller", Wait: client.NoWait, Stay: time.Minute, TTL: time.Hour}
	p := problem(c.Grant(ctx, "polled", poller))
	expect(errors.Is(p, client.ErrNoPermit) && p.StayMS > 0 && !errors.Is(p, client.ErrMayBeApplied), p)
	p = problem(c.Grant(ctx, "polled", client.Request{Wait: client.NoWait}))
	expect(p.AheadTotal != nil && *p.AheadTotal == 1, p)

	must(c.Release(ctx, held.Secret, 0))
	p = problem(c.Grant(ctx, "polled", client.Request{Wait: client.NoWait}))
	expect(p.HeldBy.Uncollected, p)
	must(c.Grant(ctx, "polled", poller))
}

func connectWithTLS(ctx context.Context, _ *client.Client) {
	front := httptest.NewTLSServer(httputil.NewSingleHostReverseProxy(must(url.Parse(serverURL))))
	defer front.Close()
	ca := must(os.CreateTemp("", "ca"))
	defer os.Remove(ca.Name())
	must(ca.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw})))

	c := must(client.New(client.Config{URL: front.URL, CAFile: ca.Name(), Headers: "Access-Secret: s3c"}))
	defer c.Close()
	check(must(c.Acquire(ctx, "tls", client.Request{Limit: 1})).Release())
}
