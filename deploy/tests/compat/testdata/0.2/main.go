// A program written for the Go client of release 0.2. Arguments: the server's URL, and gold.wasm.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx, c := context.Background(), must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()
	first := must(c.Acquire(ctx, "ci/db", client.Request{Limit: 2, Permits: 2, TTL: time.Hour}))
	expect(fmt.Sprint(first.Permits[0].Slots) == "[0 1]" && first.Validity() > 0, first.Grant)
	p := problem(c.Acquire(ctx, "ci/db", client.Request{Wait: client.NoWait}))
	expect(p.Kind == "no_permit", p)
	p = problem(c.Grant(ctx, "ci/db", client.Request{Limit: 3}))
	expect(p.Kind == "limit_mismatch", p)

	waiting, granted := make(chan client.Waiting, 100), make(chan *client.Lease)
	go func() {
		granted <- must(c.Acquire(ctx, "ci/db", client.Request{Limit: 2, Also: map[string]int{"gpu": 1}, Waiting: func(w client.Waiting) { waiting <- w }}))
	}()
	<-waiting
	expect(len(must(c.Waiters(ctx, "ci/db"))) == 1 && first.Release() == nil, "no waiter, or no release")
	second := <-granted
	expect(second.Fence > first.Fence && len(second.Permits) == 2, second.Grant)
	must(c.Break(ctx, "gpu", second.ID, "stuck"))
	<-second.Context().Done()
	lost, _ := errors.AsType[*client.LostError](context.Cause(second.Context()))
	expect(lost.Reason == "broken", lost)

	must(c.PutPolicy(ctx, "gold", must(os.Open(os.Args[2]))))
	s := must(c.Semaphore(ctx, "gpu"))
	s.Definition.Policy = &client.Binding{Name: "gold", Timeout: "500ms"}
	must(c.Put(ctx, "gpu", s.Definition, s.Rev))
	g := must(c.Grant(ctx, "gpu", client.Request{TTL: time.Hour, Attributes: map[string]string{"tier": "gold"}}))
	expect(must(c.Renew(ctx, g.Secret, 0)).ID == g.ID, g)
	must(c.Release(ctx, g.Secret, 0))
	expect(len(must(c.Events(ctx, "gpu"))) > 0 && must(c.Nodes(ctx)).Quorum == 1, "no events, or no quorum")
}

func must[T any](v T, err error) T {
	expect(err == nil, err)
	return v
}

func expect(ok bool, got any) {
	if !ok {
		panic(fmt.Sprintf("unexpected: %+v", got))
	}
}

func problem(_ any, err error) *client.Problem {
	p, ok := errors.AsType[*client.Problem](err)
	expect(ok, err)
	return p
}
