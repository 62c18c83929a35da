package semaphore

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

func TestEachGreedyUserLeavesRoomForLighterOnes(t *testing.T) {
	q := Quota{Limit: 8000}
	for i, want := range []int{8000, 800, 160, 32, 6, 1, 1, 0} {
		if got := fill(&q, fmt.Sprint(i)); got != want {
			t.Errorf("user %d got %d, want %d", i, got, want)
		}
	}
	if got := q.Status(); got != (QuotaStatus{8000, 9000, "0", 8000}) {
		t.Errorf("%+v", got)
	}
}

func fill(q *Quota, user string) (got int) {
	for ; q.Admits(user, 1); got++ {
		q.Charge(user, 1)
	}
	return got
}

func TestAShortReserveTakesNothingFromALoneUser(t *testing.T) {
	q := Quota{Limit: 924, Max: 974}
	if heavy, light := fill(&q, "heavy"), fill(&q, "light"); heavy != 924 || light != 40 {
		t.Error(heavy, light)
	}
}

func TestAFrozenQuotaKeepsItsLastRoomFromTheCulprit(t *testing.T) {
	for had, want := range map[int][2]int{0: {250, 500}, 4000: {0, 849}, 9000: {0, 0}} {
		q := Quota{Limit: 8000}
		q.Charge("heavy", had)
		q.Freeze("heavy")
		got := [2]int{fill(&q, "heavy"), fill(&q, "light")}
		if q.Freeze("heavy"); got != want || q.Admits("light", 1) {
			t.Errorf("frozen at %d: %v more, want %v", had, got, want)
		}
		if q.Freeze("light"); q.blames("heavy") {
			t.Error("the first culprit is still blamed")
		}
		q.Freeze("")
		if fill(&q, "heavy"); q.Used() < q.Limit {
			t.Errorf("%d are in use after the end of the freeze", q.Used())
		}
	}
}

func TestReleasedLeasesCountAsMemoryWhileTheyAreRemembered(t *testing.T) {
	s, calls := New(1), 0
	s.LimitMemory(1000 * tombstoneBytes)
	pairs := func(now time.Duration, user string) (n int) {
		for ; n < 2000; n++ {
			calls++
			s.Acquire(now, Acquire{ID: fmt.Sprint(calls), Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 101, Holder: Holder{Principal: user}})
			_, err := s.Release(now, Ref{ID: fmt.Sprint(calls)}, 0)
			if s.Take(); err != nil {
				break
			}
		}
		return n
	}
	heavy, light, later := pairs(1, "heavy"), pairs(1, "light"), pairs(1+EndedKept, "heavy")
	if heavy < 900 || heavy > 1000 || light < 50 || later != heavy {
		t.Error(heavy, light, later)
	}
	s.LimitMemory(0)
	for i := range 100 {
		s.Acquire(time.Hour, Acquire{ID: fmt.Sprint("held", i), Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 101})
	}
	s.RefuseNew(&Error{Kind: "nodes_full"})
	if n := pairs(time.Hour, "light"); n != 2000 {
		t.Errorf("full nodes refused a user who holds nothing after %d pairs", n)
	}
}

func TestFullNodesRefuseTheHeaviestUserFirst(t *testing.T) {
	s, full, calls := New(1), &Error{Kind: "nodes_full"}, 0
	take := func(user string) (granted int) {
		for range 800 {
			calls++
			s.Acquire(1, Acquire{ID: fmt.Sprint(calls), Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 9999, Holder: Holder{Principal: user}})
			if _, events := s.Take(); events[0].Failed == nil {
				granted++
			}
			s.RefuseNew(s.refusal) // as the leader does in each round
		}
		return granted
	}
	take("heavy")
	s.RefuseNew(full)
	if heavy, light := take("heavy"), take("light"); heavy != 0 || light < 70 || light > 100 {
		t.Errorf("the heavy user got %d, the light one %d", heavy, light)
	}
}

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
		t.Error(err)
	}
	if err := errors.Join(put("0", 2, "heavy"), put("db", 1, "light")); err != nil {
		t.Error(err)
	}
}
