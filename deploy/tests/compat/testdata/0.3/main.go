// A program written for the Go client of release 0.3. Argument: the server's URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx, c := context.Background(), must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()
	limits := &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "100/8760h"}}, Slots: []string{"a", "b"}}
	must(c.PutTemplate(ctx, "llm/*", client.Definition{ShareBy: "tenant", Limits: limits}, 0))
	request := client.Request{Wait: client.NoWait, Cost: map[string]int64{"tokens": 80, "unknown": 1}, Attributes: map[string]string{"tenant": "acme"}}
	first := must(c.Acquire(ctx, "llm/x", request))
	expect(first.Permits[0].SlotNames[0] == "a" && first.Permits[0].Cost["tokens"] == 80, first.Grant)
	_, err := c.Acquire(ctx, "llm/x", request)
	expect(errors.Is(err, client.ErrNoPermit), err)
	must(c.ReleaseWith(ctx, first.Secret, client.ReleaseOptions{Used: map[string]int64{"tokens": 10}}))

	second := must(c.Acquire(ctx, "llm/x", request))
	status := must(c.Semaphore(ctx, "llm/x")).Status
	expect(status.Template == "llm/*" && status.Balances["tokens"] == 10 && status.Shares[0].Name == "acme", status)
	must(c.Revoke(ctx, "llm/x", second.ID, "stop"))
	<-second.Context().Done()
	expect(errors.Is(second.Release(), client.ErrLost), second.Grant)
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
