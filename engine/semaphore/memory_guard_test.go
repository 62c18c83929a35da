package semaphore

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/tombstone"
)

// These tests are about the limit on the leader's memory (memory_guard.go). The user "heavy" fills it, and the user
// "light" must still get the small reserve beyond it. A tombstone is what remains of an ended lease or a cancelled
// call, for EndedKept. w.do runs calls on a State, in the script language of script_test.go, and returns what they
// print.

// The memory has room for 1,000 tombstones, so nearly that many leases can end before their user is refused. Once the
// tombstones have expired, that user gets as many again.
func TestReleasedLeasesCountAsMemoryWhileTheyAreRemembered(t *testing.T) {
	s, calls := New(1), 0
	wants := []Want{{Semaphore: "db", Permits: 1}}
	s.LimitMemory(1000 * tombstone.Bytes)
	// cycles acquires and releases up to 2,000 times, and returns how often that succeeded.
	cycles := func(now time.Duration, user string) (n int) {
		for ; n < 2000; n++ {
			calls++
			s.Acquire(now, Acquire{ID: fmt.Sprint(calls), Wants: wants, Limit: 101, Holder: Holder{Principal: user}})
			_, err := s.Release(now, Ref{ID: fmt.Sprint(calls)}, 0)
			s.Take()
			if err != nil {
				break
			}
		}
		return n
	}
	heavy, light, later := cycles(1, "heavy"), cycles(1, "light"), cycles(1+EndedKept, "heavy")
	if heavy < 900 || heavy > 1000 || light < 50 || later != heavy {
		t.Errorf("heavy got %d leases, light %d, and heavy later %d, want 900 to 1000, at least 50, and as at first",
			heavy, light, later)
	}
	// When the nodes are full instead, tombstones do not count. The 100 held leases give the reserve its size.
	s.LimitMemory(0)
	for i := range 100 {
		s.Acquire(time.Hour, Acquire{ID: fmt.Sprint("held", i), Wants: wants, Limit: 101})
	}
	s.RefuseNew(&Error{Kind: "nodes_full"})
	if n := cycles(time.Hour, "light"); n != 2000 {
		t.Errorf("full nodes refused a user who holds nothing after %d pairs", n)
	}
}

// A cancel must leave a tombstone, or a late attempt of its call would take a permit. So cancels have a spare 32nd of
// the memory, which here is 100 tombstones. A cancel that succeeds prints nothing.
func TestACancelIsHonouredWhileMemoryIsFullButAFloodOfThemIsNot(t *testing.T) {
	const limit = 3200 * tombstone.Bytes
	w := newScriptRunner()
	w.LimitMemory(limit)
	w.do(t, "put db limit=1")
	ballast := w.memory.bytes.Charge("heavy", limit)
	cancels := 0
	for cancels < 1000 && w.do(t, fmt.Sprintf("cancel c%d call by=heavy", cancels)) == "" {
		cancels++
	}
	if cancels != 100 {
		t.Errorf("%d cancels were honoured, want a 32nd of the memory", cancels)
	}
	if got := w.do(t, "cancel other call by=light", "a: consume db by=light"); !strings.HasPrefix(got, "a < consumed") {
		t.Errorf("another user is told %q, want `a < consumed`", got)
	}
	ballast.Release()
	if got := w.do(t, "late: acquire db call=c0#1 by=heavy"); !strings.Contains(got, "this call was cancelled") {
		t.Errorf("the late attempt is told %q, want `this call was cancelled`", got)
	}
}

// The nodes become full at 800 leases of one user. The reserve is an eighth of that, and a second user may take four
// fifths of the reserve, which is about 80 leases.
func TestFullNodesRefuseTheHeaviestUserFirst(t *testing.T) {
	s, full, calls := New(1), &Error{Kind: "nodes_full"}, 0
	wants := []Want{{Semaphore: "db", Permits: 1}}
	// take asks for 800 leases and keeps them.
	take := func(user string) (granted int) {
		for range 800 {
			calls++
			s.Acquire(1, Acquire{ID: fmt.Sprint(calls), Wants: wants, Limit: 9999, Holder: Holder{Principal: user}})
			if _, events := s.Take(); events[0].Failed == nil {
				granted++
			}
			s.RefuseNew(s.memory.refusal) // as the leader does in each round
		}
		return granted
	}
	take("heavy")
	s.RefuseNew(full)
	heavy, light := take("heavy"), take("light")
	if heavy != 0 || light < 70 || light > 100 {
		t.Errorf("the heavy user got %d, the light one %d, want 0, and 70 to 100", heavy, light)
	}
}

// Names take memory too, so fewer than 50 semaphores fit. Then heavy may still edit a semaphore, and light may add one.
func TestDeclaredSemaphoresCountAsMemory(t *testing.T) {
	s := New(1)
	s.LimitMemory(50 * semaphoreBytes)
	put := func(name string, limit int, user string) error {
		_, _, err := s.Put(1, time.Time{}, name, Definition{Limit: limit}, Condition{}, user)
		return err
	}
	var err error
	for i := range 50 {
		err = put(fmt.Sprint(i), 1, "heavy")
	}
	if !errors.Is(err, ErrOverloaded) {
		t.Errorf("the 50th definition of one user got %v, want ErrOverloaded", err)
	}
	if err := errors.Join(put("0", 2, "heavy"), put("db", 1, "light")); err != nil {
		t.Error(err)
	}
}
