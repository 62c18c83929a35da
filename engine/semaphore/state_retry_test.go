package semaphore

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestOnlyManyRepeatsOfOneKeyAreRefused(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		calls int
		// pause is the time between two calls.
		pause time.Duration
		// call returns the key, the library's call and the holder of the call i, which counts from 0.
		call func(i int) Acquire
		// wantRefused lists the calls that are refused.
		wantRefused []int
	}{
		{"a user's name over REST", 7, time.Second, func(int) Acquire { return Acquire{Key: "anna"} }, []int{5, 6}},
		{"a user's name through a library", 6, 0, func(i int) Acquire {
			return Acquire{Key: "anna", Call: Call{ID: fmt.Sprint("call ", i), Attempt: 1}}
		}, []int{5}},
		{"a library's own attempts", 20, 0, func(i int) Acquire {
			return Acquire{Key: "mail-7", Call: Call{ID: "call", Attempt: uint32(i + 1)}}
		}, nil},
		{"jobs with four retries each", 50, 0, func(i int) Acquire { return Acquire{Key: fmt.Sprint(i / 5)} }, nil},
		{"four calls a minute", 40, 15 * time.Second, func(int) Acquire { return Acquire{Key: "anna"} }, nil},
		{"users of permitd that share a key", 12, 0, func(i int) Acquire {
			return Acquire{Key: "nightly", Holder: Holder{Principal: fmt.Sprint("team ", i%3)}}
		}, nil},
		{"many users", 6 * 1500, 0, func(i int) Acquire {
			return Acquire{Key: fmt.Sprint(i % 1500)}
		}, numbersFrom(5*1500, 1500)},
		{"a user who never stops", 300, 0, func(int) Acquire { return Acquire{Key: "anna"} }, numbersFrom(5, 295)},
		{"a key that is forgotten", 14, 9 * time.Second, func(int) Acquire { return Acquire{Key: "anna"} }, []int{5, 6, 12, 13}},
		{"a key in a group", 14, 9 * time.Second, func(int) Acquire {
			return Acquire{Key: "anna", Supersede: "main", Wait: time.Second}
		}, []int{5, 6, 12, 13}},
		{"a server that sends the first call again", 9, 0, func(int) Acquire { return Acquire{ID: "id", Key: "anna"} }, nil},
		{"a second attempt of a call after others were refused", 7, 0, func(i int) Acquire {
			return Acquire{Key: "anna", Call: Call{ID: fmt.Sprint("call ", i%6), Attempt: uint32(1 + i/6)}}
		}, []int{5}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := newScriptRunner()
			w.do(t, "put sms limit=1 requests=9999/1m")

			var refused []int
			for i := range c.calls {
				a := c.call(i)
				a.ID = cmp.Or(a.ID, fmt.Sprint("id ", i))
				a.Wants, a.Consume = []Want{{Semaphore: "sms", Permits: 1}}, true
				w.now += c.pause
				w.Expire(w.now)
				w.Acquire(w.now, a)
				e := w.TakeEvents()[0]
				if e.Refused != nil && e.Refused.Obstacle.RepeatedKey {
					refused = append(refused, i)
				} else if e.Granted == nil {
					t.Fatalf("call %d got %+v, want a grant", i, e)
				}
			}

			if !slices.Equal(refused, c.wantRefused) {
				t.Errorf("got a refusal for the calls %v, want %v", refused, c.wantRefused)
			}
		})
	}
}

func TestARepeatedKeyIsChargedAgainAfterItsRetryAfter(t *testing.T) {
	t.Parallel()
	for _, between := range []string{"after 1ms", "new leader"} {
		w := newScriptRunner()
		w.do(t, "put sms requests=9999/1m")
		calls := 0
		consume := func(key string) Event {
			calls++
			w.Acquire(w.now, Acquire{ID: fmt.Sprint(calls), Key: key, Wants: []Want{{Semaphore: "sms", Permits: 1}}, Consume: true})
			return w.TakeEvents()[0]
		}
		consume("earlier")
		w.now += 14 * time.Second
		consume("anna")
		w.now += 99 * time.Millisecond
		consume("in the same record")
		w.now += 10 * time.Second
		w.do(t, between)
		for range freeRepeats {
			if e := consume("anna"); e.Granted == nil || !e.Granted.Replayed {
				t.Fatalf("%s: got %+v, want a free repeat", between, e)
			}
		}

		wait := consume("anna").Refused.RetryAfter

		if wait < 49*time.Second || wait > 51*time.Second {
			t.Errorf("%s: got a wait of %v, want about 50s", between, wait)
		}
		w.now += wait
		if e := consume("anna"); e.Granted == nil || e.Granted.Replayed {
			t.Errorf("%s: got %+v after the wait, want a grant that is charged", between, e)
		}
	}
}

func TestATrialOnlyMarksARepeatedKey(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put sms requests=9999/1m observe")
	for i := range freeRepeats + 2 {
		w.Acquire(w.now, Acquire{ID: fmt.Sprint(i), Key: "anna", Wants: []Want{{Semaphore: "sms", Permits: 1}}, Consume: true})
		if e := w.TakeEvents()[0]; e.Granted == nil || e.Granted.OverLimit != (i > freeRepeats) {
			t.Errorf("call %d got %+v, want a grant that is over the limit from the fifth repeat on", i, e)
		}
	}
}

func numbersFrom(first, count int) (numbers []int) {
	for i := range count {
		numbers = append(numbers, first+i)
	}
	return numbers
}
