package chaos

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"
)

// lease is what a client was told. Times count from the start.
type lease struct {
	semaphore string
	slots     []int
	fence     int64
	holder    int
	asked     time.Duration // for the first time
	from      time.Duration // the client had the answer
	until     time.Duration // it gave the lease back, or could not believe in it any more
}

func (l lease) String() string {
	return fmt.Sprintf("client %d: slots %v, fence %d, asked at %v, held from %v to %v",
		l.holder, l.slots, l.fence, l.asked, l.from, l.until)
}

// history is what all clients were told. Safe for concurrent use.
type history struct {
	mu       sync.Mutex // guards what follows
	leases   []lease
	failures map[string]int // requests without a lease, by kind
}

func (h *history) add(l lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.leases = append(h.leases, l)
}

func (h *history) fail(kind string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failures == nil {
		h.failures = map[string]int{}
	}
	h.failures[kind]++
}

// check describes each violation of a guarantee. limits has the limit of each semaphore.
func (h *history) check(limits map[string]int) (wrong []string) {
	byTime := slices.SortedFunc(slices.Values(h.leases), func(a, b lease) int { return cmp.Compare(a.from, b.from) })
	return append(checkSlots(byTime, limits), checkFences(byTime)...)
}

// checkSlots finds slots that two clients held together, and slots beyond the limit. byTime is sorted by from.
func checkSlots(byTime []lease, limits map[string]int) (wrong []string) {
	type slot struct {
		semaphore string
		number    int
	}
	holders := map[slot]lease{}
	for _, l := range byTime {
		if len(l.slots) == 0 || slices.Max(l.slots) >= limits[l.semaphore] {
			wrong = append(wrong, fmt.Sprintf("%s has no such slots: %v", l.semaphore, l))
		}
		if l.until < l.from {
			continue // The answer came when the lease was no longer valid, so the client never used it.
		}
		for _, n := range l.slots {
			at := slot{l.semaphore, n}
			before, held := holders[at]
			if held && before.until > l.from {
				overlap := min(before.until, l.until) - l.from
				wrong = append(wrong, fmt.Sprintf("%s: slot %d was held twice for %v\n\t%v\n\t%v",
					l.semaphore, n, overlap, before, l))
			}
			if !held || before.until < l.until {
				holders[at] = l
			}
		}
	}
	return wrong
}

// checkFences finds each fence that is not larger than all that were known before its lease was asked for.
func checkFences(byTime []lease) (wrong []string) {
	byRequest := slices.SortedFunc(slices.Values(byTime), func(a, b lease) int { return cmp.Compare(a.asked, b.asked) })
	var known lease // This lease has the largest fence of those that were granted before l was asked for.
	next := 0
	for _, l := range byRequest {
		for ; next < len(byTime) && byTime[next].from < l.asked; next++ {
			if byTime[next].fence > known.fence {
				known = byTime[next]
			}
		}
		if l.fence <= known.fence {
			wrong = append(wrong, fmt.Sprintf("the fence did not grow:\n\t%v\n\t%v", known, l))
		}
	}
	return wrong
}

func TestTheCheckFindsWhatIsWrong(t *testing.T) {
	at := func(asked, from, until time.Duration, fence int64, slots ...int) lease {
		return lease{semaphore: "two", slots: slots, fence: fence, asked: asked, from: from, until: until}
	}
	for name, test := range map[string]struct {
		leases []lease
		wrong  int
	}{
		"one after the other":          {[]lease{at(0, 1, 5, 1, 0), at(2, 6, 7, 2, 0)}, 0},
		"side by side":                 {[]lease{at(0, 1, 5, 1, 0), at(0, 1, 5, 2, 1)}, 0},
		"answers out of order":         {[]lease{at(0, 4, 5, 1, 0), at(0, 1, 3, 2, 0)}, 0},
		"an answer that came too late": {[]lease{at(0, 6, 3, 1, 0), at(4, 5, 9, 2, 0)}, 0},
		"a slot held twice":            {[]lease{at(0, 1, 5, 1, 0), at(2, 4, 7, 2, 0)}, 1},

		"a slot held twice, with a short one between": {
			[]lease{at(0, 1, 9, 1, 0), at(0, 2, 3, 2, 0), at(0, 5, 6, 3, 0)}, 2,
		},

		"a slot beyond the limit": {[]lease{at(0, 1, 5, 1, 2)}, 1},
		"a fence again":           {[]lease{at(0, 1, 2, 7, 0), at(3, 4, 5, 7, 0)}, 1},
	} {
		h := history{leases: test.leases}
		if wrong := h.check(map[string]int{"two": 2}); len(wrong) != test.wrong {
			t.Errorf("%s: %d are wrong, want %d: %v", name, len(wrong), test.wrong, wrong)
		}
	}
}
