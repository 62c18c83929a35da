package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// This file tests Channel and Hold, the API of release 0.1. From client_test.go, start runs a server, connect returns
// its client, and await waits for a number of permits in use and a number of waiters.

func dialChannel(t *testing.T, c *client.Client) *client.Channel {
	t.Helper()
	ch, err := c.Dial(t.Context())
	if err != nil || ch.Welcome().Principal != "anonymous" {
		t.Fatalf("Dial: got %v, %v; want a channel of the principal anonymous", ch, err)
	}
	t.Cleanup(func() { _ = ch.Close() })
	return ch
}

// One hold takes all three permits, is renewed, gives two permits back, and moves to another channel.
func TestChannelsAndHoldsOfRelease5a33b60Work(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := connect(t, start(t).addr)
	ch, other := dialChannel(t, c), dialChannel(t, c)

	callCtx, cancel := context.WithCancel(ctx)
	h, err := ch.Acquire(callCtx, "db", client.Ask{Permits: 3, Create: &client.Definition{Limit: 3, TTL: "2m"}})
	cancel() // The hold must outlive the context of its call.
	if err != nil {
		t.Fatal(err)
	}
	if h.Semaphore != "db" || h.Weight != 3 || h.Slots != "0-2" {
		t.Fatalf("got %d permits of %s with the slots %s, want 3 of db with 0-2", h.Weight, h.Semaphore, h.Slots)
	}
	if h.TTL != 2*time.Minute || h.Fence == 0 || h.Replayed {
		t.Fatalf("got the TTL %v, the fence %d and replayed %t, want 2m, a fence and false", h.TTL, h.Fence, h.Replayed)
	}
	if err := h.Renew(ctx, time.Hour); err != nil || h.Valid() < 3*time.Minute {
		t.Errorf("Renew: got a validity of %v, %v; want at least 3m", h.Valid(), err)
	}

	// The semaphore is full. One request is cancelled, and another times out with a ticket for its place in the queue.
	if _, err := ch.Acquire(callCtx, "db", client.Ask{Wait: time.Hour}); !errors.Is(err, context.Canceled) {
		t.Errorf("Acquire: got %v, want context.Canceled", err)
	}
	_, err = ch.Acquire(ctx, "db", client.Ask{Wait: 200 * time.Millisecond})
	p, ok := errors.AsType[*client.Problem](err)
	if !ok || p.Kind != client.NoPermit || p.Ticket == "" || p.RetryAfter == 0 {
		t.Fatalf("got %#v, want a no_permit problem with a Ticket and a RetryAfter", err)
	}

	// Two permits become free, so the request with the ticket is granted.
	if err := h.ReleaseAllBut(ctx, 1); err != nil {
		t.Error(err)
	}
	next, err := ch.Acquire(ctx, "db", client.Ask{Ticket: p.Ticket})
	if err != nil {
		t.Fatal("Acquire with the ticket:", err)
	}
	if err := next.Release(ctx); err != nil {
		t.Fatal("Release:", err)
	}
	if next.Reason() != "" || h.Reason() != "" {
		t.Fatalf("the two holds were lost for the reasons %q and %q, want neither lost", h.Reason(), next.Reason())
	}

	checkHoldMovesAndEndsWithItsChannel(t, h, ch, other)
	await(t, c, "db", 0, 0)
}

// checkHoldMovesAndEndsWithItsChannel moves h, which has one permit, from ch to other, and then closes other.
func checkHoldMovesAndEndsWithItsChannel(t *testing.T, h *client.Hold, ch, other *client.Channel) {
	moved, err := other.Attach(t.Context(), "db", h.Capability, 0)
	if err != nil || !moved.Replayed || moved.Weight != 1 {
		t.Fatalf("Attach: got %+v, %v; want a replayed hold of weight 1", moved, err)
	}
	testenv.Receive(t, "the first hold is lost", h.Lost())
	if h.Reason() != "moved" {
		t.Errorf("the first hold was lost for the reason %q, want moved", h.Reason())
	}

	_ = other.Close()
	testenv.Receive(t, "the moved hold is lost", moved.Lost())
	testenv.Receive(t, "the channel ends", other.Done())
	if !errors.Is(other.Err(), client.ErrClosed) || ch.Err() != nil {
		t.Errorf("got %v from the closed channel and %v from the open one, want ErrClosed and nil",
			other.Err(), ch.Err())
	}
}
