package client_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

func TestWaitingMayCallTheClient(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	holder := acquire(t, c, "db", client.Request{Limit: 1})
	var nestedErr, releaseErr error

	acquire(t, c, "db", client.Request{Waiting: func(client.Waiting) {
		nested := client.Request{Wait: 20 * time.Millisecond, Waiting: func(client.Waiting) {}}
		_, nestedErr = c.Acquire(t.Context(), "db", nested)
		releaseErr = holder.Release()
	}})

	if !errors.Is(nestedErr, client.ErrNoPermit) || releaseErr != nil {
		t.Errorf("got %v from Acquire and %v from Release, want ErrNoPermit and no error", nestedErr, releaseErr)
	}
}

func TestAPanicInWaitingEndsOnlyItsOwnCall(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	holder := acquire(t, c, "db", client.Request{Limit: 1})

	var recovered any
	func() {
		defer func() { recovered = recover() }()
		acquire(t, c, "db", client.Request{Waiting: func(client.Waiting) { panic("a bug") }})
	}()

	if recovered != "a bug" {
		t.Errorf("the caller recovered %v, want the panic of Waiting", recovered)
	}
	await(t, c, "db", 1, 0)
	acquire(t, c, "db", client.Request{Waiting: func(client.Waiting) { testenv.NoError(t, holder.Release()) }})
}

func TestTheWaitingFunctionsOfAClientRunOneAtATime(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	acquire(t, c, "db", client.Request{Limit: 1})
	var running atomic.Int64
	request := client.Request{Wait: 50 * time.Millisecond, Waiting: func(client.Waiting) {
		defer running.Add(-1)
		if got := running.Add(1); got != 1 {
			t.Errorf("got %d Waiting functions at once, want 1", got)
		}
		time.Sleep(time.Millisecond)
	}}

	var callers sync.WaitGroup
	for range 10 {
		callers.Go(func() { _, _ = c.Acquire(t.Context(), "db", request) }) // Each call ends with ErrNoPermit.
	}
	callers.Wait()
}
