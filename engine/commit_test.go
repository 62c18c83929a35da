package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// The next leader knows only what is committed. It would let the lease expire while its holder relies on the renewal.
func TestARenewalIsAnsweredOnlyAfterItsCommit(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		wire, nodes := wired()
		e := open(t, Config{Nodes: nodes})
		lease := requestLease(e, one("db", 0), false).granted(t)
		resume := make(chan struct{})
		wire.Set(func(_ context.Context, _ string, deliver func() error) error {
			<-resume
			return deliver()
		})
		answered := make(chan error, 1)
		e.RenewThen("db", lease.Secret, time.Minute, func(_ Lease, err error) { answered <- err })
		synctest.Wait()
		if len(answered) > 0 {
			t.Error("got an answer before the node had the renewal, want none")
		}
		close(resume)
		if err := testenv.Receive(t, "the renewal is answered", answered); err != nil {
			t.Errorf("got %v, want a renewal", err)
		}
	})
}
