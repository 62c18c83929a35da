package testenv

import (
	"regexp"
	"runtime"
	"slices"
)

// Overtake lets f get as far as it can while the caller stands still, which forces an order on two calls that overlap.
// It runs f in a new goroutine, and returns when f has returned or all other goroutines of the bubble are blocked. done
// is closed when f has returned. Call it only within [VirtualTime], whose clock does not advance meanwhile.
//
// synctest.Wait would not do, because it hangs if f waits for a mutex that the caller holds.
func Overtake(f func()) (done <-chan struct{}) {
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		f()
	}()
	const yieldsPerCheck = 2000 // A check stops all goroutines, so it must be rare.
	for yields := 1; ; yields++ {
		select {
		case <-returned:
			return returned
		default:
			runtime.Gosched()
		}
		if yields%yieldsPerCheck == 0 && othersAreBlocked() {
			return returned
		}
	}
}

var (
	// bubbledGoroutine matches the first line of a stack trace. Its groups are the goroutine's state and its bubble.
	bubbledGoroutine = regexp.MustCompile(`goroutine \d+ \[(.*), synctest bubble (\d+)`)
	blockedState     = regexp.MustCompile(`\(durable\)|Mutex\.R?Lock`)
)

// othersAreBlocked reports whether all other goroutines of the caller's bubble are durably blocked or wait for a mutex.
func othersAreBlocked() bool {
	stacks := make([]byte, 256<<10)
	size := runtime.Stack(stacks, true)
	for size == len(stacks) {
		stacks = make([]byte, 2*size)
		size = runtime.Stack(stacks, true)
	}
	all := bubbledGoroutine.FindAllStringSubmatch(string(stacks[:size]), -1)
	caller, others := all[0], all[1:]
	return !slices.ContainsFunc(others, func(other []string) bool {
		return other[2] == caller[2] && !blockedState.MatchString(other[1])
	})
}
