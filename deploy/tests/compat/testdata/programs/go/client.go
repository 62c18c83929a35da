// This program uses the Go client as the manual of the last release shows, and panics unless the server behaves as that
// release did. Arguments: the URL of a new server, and gold.wasm.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/permitd/permitd/server/client"
)

var serverURL, goldModule = os.Args[1], os.Args[2]

// Each scenario has its own client and its own semaphores. The program's other parts add their scenarios.
var scenarios = []func(context.Context, *client.Client){
	waitAndLose, renewAndReleaseInParts, giveUpWaiting, releaseWhileWaiting, useExclusiveKey, runAgain, poll,
	connectWithTLS,
	payAndRefund, consumeQuota, observeAndRefill, listBalances, nameRate, peekAndRefill, backOff, limitLogins,
	bindPolicies, explainWaiting, promoteAndRevoke, freeze, undeclare, inspectServers,
}

func main() {
	for _, scenario := range scenarios {
		c := must(client.New(client.Config{URL: serverURL}))
		scenario(context.Background(), c)
		c.Close()
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) { expect(err == nil, err) }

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

func await(what string, done func() bool) {
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
		expect(time.Now().Before(deadline), "timeout before "+what)
	}
}
