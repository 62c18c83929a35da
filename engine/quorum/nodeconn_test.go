package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
)

// A node fails for 150 s with an error whose text changes each time. After "node is down", the log takes three reasons a
// minute, which makes ten warnings. Then the node fails for five minutes with one error, which is logged once.
func TestNewReasonsForAnOutageAreLoggedButCannotFloodTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		r := newCluster(t, 3).start("r1", func(cfg *quorum.Config) {
			cfg.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		})
		r.awaitLeadership(t)
		synctest.Wait() // Two nodes are enough to lead, but the first must be up too before its outage.
		r.wires[0].Set(func(context.Context, string, func() error) error { return fmt.Errorf("odd at %v", time.Now()) })
		time.Sleep(150 * time.Second)
		r.wires[0].Set(func(context.Context, string, func() error) error { return errors.New("wrong password") })
		time.Sleep(5 * time.Minute)
		r.Close()
		for reason, want := range map[string]int{"odd at": 10, "wrong password": 1} {
			if got := strings.Count(log.String(), reason); got != want {
				t.Errorf("%d warnings say %q, want %d:\n%s", got, reason, want, &log)
			}
		}
	})
}
