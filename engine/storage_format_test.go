package engine

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// This release knows the formats up to 6, and a follower of a future release knows 7. The leader must serve it while it
// speaks format 6, answer an unknown command with an error, and disconnect it when it speaks format 7.
func TestALeaderRefusesUnknownCommandsAndNewerMessages(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := newNetwork()
		n.start(t, "leader", newMemoryNodes(1), Config{})
		conn, err := n.dial("newer")(t.Context(), "leader")
		if err != nil {
			t.Fatal(err)
		}
		exchange := func(message string) (answers []answer, err error) {
			err = errors.Join(conn.Send([]byte(message)), receive(conn, &answers))
			return answers, err
		}
		got, err := exchange(`[{"ping":true,"version":{"format":6,"newest":7}}]`)
		if err != nil || got[0].Failed != nil {
			t.Errorf("a newer release in our format: %+v, %v", got, err)
		}
		got, err = exchange(`[{"n":1,"transfer":{}}]`)
		if err != nil || got[0].Failed == nil || got[0].Failed.Kind != "upgrade_required" {
			t.Errorf("an unknown command got %+v, %v, want upgrade_required", got, err)
		}
		if got, err := exchange(`[{"ping":true,"version":{"format":7,"newest":7}}]`); err == nil {
			t.Errorf("a newer format got %+v, want an error", got)
		}
	})
}

// A server starts nine times, a millisecond apart, and every third start has a new, empty node. Fences must grow even
// then, or a database that checks them would refuse the new holders.
func TestFencesGrowThroughQuickRestartsAndFreshStarts(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var fence int64
		for range 3 {
			nodes := newMemoryNodes(1)
			for _, name := range []string{"a", "b", "c"} {
				time.Sleep(time.Millisecond)
				e := open(t, Config{Nodes: nodes})
				next := requestLease(e, mutexRequest(name, noWait), notRenewed).awaitGrant(t).Fence
				if next <= fence {
					t.Errorf("the next lease has the fence %d, want more than %d", next, fence)
				}
				fence = next
				e.Close()
			}
		}
	})
}

// A rate allows one call in 30 s. After a loss of data that call may have been made, so the first leader must empty the
// budget, and a request waits 30 s. The leader after it must not empty the budget again. A TTLMax of 2 s keeps the
// pause after the loss too short to matter.
func TestBudgetsAreEmptiedOnceWhenGrantsMayBeLost(t *testing.T) {
	for name, lose := range map[string]func(*testing.T, *quorum.Memory){
		"cold start": func(_ *testing.T, node *quorum.Memory) { node.Restart(node.Snapshot()) },
		"restore": func(t *testing.T, node *quorum.Memory) {
			cfg := quorum.RestoreConfig{Nodes: []Node{node}, Wait: RestoreWait, Check: semaphore.CheckRecord}
			done, err := quorum.Restore(t.Context(), cfg)
			if err != nil || done.Wait != 2*time.Second {
				t.Fatalf("Restore = %+v, %v, want a wait of 2s", done, err)
			}
		},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			node := quorum.NewMemory("memory")
			var log strings.Builder
			cfg := Config{Nodes: []Node{node}, Now: newTestClock(), Log: slog.New(slog.NewTextHandler(&log, nil))}
			e := open(t, cfg)
			rates := map[string]semaphore.Budget{"calls": {Amount: 1, Per: 30 * time.Second}}
			api := Definition{Limit: 1, TTLMax: 2 * time.Second, Limits: &semaphore.Limits{Budgets: rates}}
			if _, _, err := e.Put(t.Context(), "api", api, Condition{}, ""); err != nil {
				t.Fatal(err)
			}
			e.Close()
			lose(t, node)
			for _, want := range []time.Duration{30 * time.Second, 0} {
				e, began := open(t, cfg), time.Now()
				requestLease(e, mutexRequest("api", time.Minute), notRenewed).awaitGrant(t)
				if waited := time.Since(began).Round(10 * time.Second); waited != want {
					t.Errorf("%s: waited %v, want %v", name, waited, want)
				}
				time.Sleep(time.Minute)
				e.Close()
			}
			if strings.Count(log.String(), "all budgets are emptied") != 1 {
				t.Errorf("%s: want `all budgets are emptied` once, got the log:\n%s", name, &log)
			}
		})
	}
}

func TestALossOfDataThatEmptiesNoBudgetWarnsThatSpendingIsForgotten(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var log strings.Builder
		node := quorum.NewMemory("memory")
		cfg := Config{Nodes: []Node{node}, Now: newTestClock(), Log: slog.New(slog.NewTextHandler(&log, nil))}
		cfg.RecoveryPauseMax = new(time.Duration(0)) // With any bound on the pause, budgets keep their balances.
		open(t, cfg).Close()
		node.Restart(node.Snapshot())
		open(t, cfg).Close()
		if text := log.String(); strings.Count(text, "can be spent again") != 1 || strings.Contains(text, "emptied") {
			t.Errorf("want `can be spent again` once and no `emptied`, got the log:\n%s", text)
		}
	})
}

func TestALeaderLogsTheZonesThatItLacks(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		quotaIn := func(zone string) Definition {
			quotas := map[string]semaphore.Budget{"calls": {Amount: 1, Window: "day", Zone: zone}}
			return Definition{Limits: &semaphore.Limits{Budgets: quotas}}
		}
		other := semaphore.New(1)
		_, _, err1 := other.Put(0, time.Now(), "api", quotaIn("Asia/Tokyo"), Condition{}, "")
		_, _, err2 := other.PutTemplate(0, time.Now(), "key/*", quotaIn("Asia/Seoul"), Condition{}, "")
		_, _, err3 := other.Put(0, time.Now(), "fine", quotaIn("Europe/Paris"), Condition{}, "")
		if err := errors.Join(err1, err2, err3); err != nil {
			t.Fatal(err)
		}
		// These are the records of a leader whose host knows two time zones that this host lacks.
		records := map[string]string{}
		changes, _ := other.Take()
		for _, c := range changes {
			records[c.Key] = strings.ReplaceAll(c.Value, "Asia/", "Mars/")
		}
		seed := func(context.Context) (map[string]string, error) { return records, nil }
		var log strings.Builder

		open(t, Config{Nodes: newMemoryNodes(1), Seed: seed, Log: slog.New(slog.NewTextHandler(&log, nil))}).Close()

		for text, want := range map[string]int{
			"lacks the time zone": 2, "zone=Mars/Tokyo semaphore=api": 1, "zone=Mars/Seoul semaphore=key/*": 1,
		} {
			if got := strings.Count(log.String(), text); got != want {
				t.Errorf("got %q %d times, want %d, in the log:\n%s", text, got, want, &log)
			}
		}
	})
}
