package engine

import (
	"context"
	"log/slog"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// One of three nodes is killed, which resets its connection. It refuses new connections until it is back.
func TestTheLogOfAnOutageSaysEachReasonOnceAndInTime(t *testing.T) {
	const (
		down      = `WARN "node is down" "connection reset by peer"`
		stillDown = `WARN "node is still down" "connection refused"`
		out       = `INFO "node is out" "it answers, but has not joined the leader's term yet"`
		up        = `INFO "node is up" ""`
	)
	nodeLine := regexp.MustCompile(`level=(\w+) msg=("node is [^"]*") .*reason=(.*)`)
	for outage, want := range map[time.Duration][]string{
		500 * time.Millisecond: {down, out, up},
		10 * time.Second:       {down, stillDown, out, up},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			nodes := newMemoryNodes(3)
			node := quorumtest.NewWire(nodes[2])
			e := open(t, Config{Nodes: []Node{nodes[0], nodes[1], node}, Log: slog.New(slog.NewTextHandler(&log, nil))})
			time.Sleep(5 * time.Second)

			node.Set(func(_ context.Context, call string, _ func() error) error {
				if call == "connect" {
					return syscall.ECONNREFUSED
				}
				return syscall.ECONNRESET
			})
			time.Sleep(outage)
			node.Set(nil)
			time.Sleep(5 * time.Second)
			e.Close()

			var got []string
			for _, line := range nodeLine.FindAllStringSubmatch(log.String(), -1) {
				got = append(got, strings.Join(line[1:], " "))
			}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("the log of an outage of %v (-want +got):\n%s", outage, diff)
			}
		})
	}
}
