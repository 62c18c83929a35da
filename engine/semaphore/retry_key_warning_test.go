package semaphore

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestOnlyManyRepeatsOfOneKeyGetAWarning(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		calls int
		// pause is the time between two calls.
		pause time.Duration
		// call returns the key, the library's call and the holder of the call i, which counts from 0.
		call func(i int) Acquire
		// wantWarned lists the calls that get the warning.
		wantWarned []int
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
		{"more users than are counted", 6 * (repeatedKeysMax + 1), 0, func(i int) Acquire {
			return Acquire{Key: fmt.Sprint(i % (repeatedKeysMax + 1))}
		}, numbersFrom(5*(repeatedKeysMax+1), repeatedKeysMax)},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := newScriptRunner()
			w.do(t, "put sms limit=1 requests=9999/1m")

			var warned []int
			for i := range c.calls {
				a := c.call(i)
				a.ID, a.Wants, a.Consume = fmt.Sprint("id ", i), []Want{{Semaphore: "sms", Permits: 1}}, true
				w.now += c.pause
				w.Expire(w.now)
				w.Acquire(w.now, a)
				e := w.TakeEvents()[0]
				if e.Granted == nil {
					t.Fatalf("call %d got %+v, want a grant", i, e)
				}
				if slices.Contains(e.Granted.Report.Warnings, repeatedKeyWarning) {
					warned = append(warned, i)
				}
			}

			if !slices.Equal(warned, c.wantWarned) {
				t.Errorf("got a warning for the calls %v, want %v", warned, c.wantWarned)
			}
		})
	}
}

func numbersFrom(first, count int) (numbers []int) {
	for i := range count {
		numbers = append(numbers, first+i)
	}
	return numbers
}
