package quorum_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// Polls show that a node is full or that its address has moved, and reads verify its checksum. The nodes take turns at
// both, and each must get its turn although the writes never pause.
func TestABusyLeaderPollsAndVerifiesEachDistantNode(t *testing.T) {
	for _, millis := range [][]int{{40, 40, 40}, {30, 30, 150}, {30, 40, 70, 150, 200}} {
		t.Run(fmt.Sprint(millis, " ms"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				polls, reads := make([]atomic.Int32, len(millis)), make([]atomic.Int32, len(millis))
				r := newCluster(t, len(millis)).start("r1", func(cfg *quorum.Config) {
					for n, node := range cfg.Nodes {
						node.(*quorumtest.Wire).Set(func(ctx context.Context, op string, deliver func() error) error {
							switch op {
							case "record":
								polls[n].Add(1)
							case "read":
								reads[n].Add(1)
							}
							return delayBy(time.Duration(millis[n])*time.Millisecond, nil)(ctx, op, deliver)
						})
					}
				})
				defer r.Close()
				leadership := r.awaitLeadership(t)
				keepWriting := func(d time.Duration) {
					for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(9 * time.Millisecond) {
						leadership.Write(nil, nil)
					}
				}
				keepWriting(3 * time.Second)
				for n := range millis {
					polls[n].Store(0)
					reads[n].Store(0)
				}

				keepWriting(20 * time.Second)

				for n := range millis {
					if polls[n].Load() < 2 || reads[n].Load() == 0 {
						t.Errorf("node %d got %d polls and %d reads, want at least 2 and 1", n, polls[n].Load(), reads[n].Load())
					}
				}
			})
		})
	}
}
