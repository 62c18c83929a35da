package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/permitd/permitd/server/client"
)

func TestALiveHolderKeepsItsExclusiveKey(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(w *world){
		"while a proxy is down for both callers": func(w *world) {
			w.reset("anna")
			w.reset("ben")
			time.Sleep(latency + time.Millisecond) // the server learns of it
			w.separate("ben", 4*time.Second, "a")
			w.separate("anna", 6*time.Second, "a", "b", "c")
		},
		"while it looks for a server that answers": func(w *world) {
			w.cut("a", "anna", 18*time.Second)
			w.separate("anna", 18*time.Second, "b", "c")
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				request := client.Request{Limit: 2, TTL: time.Minute, Key: "k", ExclusiveKey: true, Wait: time.Minute}
				first, err := w.client("anna", "a,b,c", nil).Acquire(w.t.Context(), "db", request)
				w.must(first, err)
				// Between ben's first two attempts. One that is under way could still reach the leader, and rightly start anna's 3 s.
				time.AfterFunc(time.Second/4, func() { fault(w) })
				_, err = w.client("ben", "a", nil).Acquire(w.t.Context(), "db", request)
				if p, ok := errors.AsType[*client.Problem](err); !ok || p.Kind != "key_in_use" {
					w.t.Error("the second call ended with", err)
				}
				w.must(nil, context.Cause(first.Context()))
			})
		})
	}
}
