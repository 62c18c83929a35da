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
		user, got := fmt.Sprint(i), 0
		for ; q.Admits(user, 1); got++ {
			q.Charge(user, 1)
		}
		if got != want {
			t.Errorf("user %d got %d, want %d", i, got, want)
		}
	}
	if got := q.Status(); got != (QuotaStatus{8000, 9000, "0", 8000}) {
		t.Errorf("%+v", got)
	}
	for ceiling := 1; ceiling < 100; ceiling++ {
		if q := (Quota{Limit: QuotaWithin(ceiling)}); q.Ceiling() > ceiling || q.Ceiling() < ceiling-1 {
			t.Errorf("%d is the ceiling of a quota within %d", q.Ceiling(), ceiling)
		}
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
