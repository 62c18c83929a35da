package testenv

import (
	"regexp"
	"runtime"
	"slices"
)

// Overtake lets f get as far as it can while the caller stands still, which forces an order on two calls that overlap.
// It runs f in a new goroutine, and returns when f has returned or all other goroutines of the bubble are blocked. done
// is closed when f has returned. Call it only within [synctest.Test], whose clock does not advance meanwhile.
//
// The test must not be parallel, because f would count as blocked while another test holds a global mutex.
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
	// goroutineHeader matches the first line of a stack trace. Its groups are the goroutine's state and its bubble, if any.
	goroutineHeader = regexp.MustCompile(`goroutine \d+ \[(.*?)(?:, synctest bubble (\d+)|\])`)
	blockedState    = regexp.MustCompile(`\(durable\)|Mutex\.R?Lock`)
	// collectingState matches the states that a goroutine can have while it works for the garbage collector.
	collectingState = regexp.MustCompile(`^(runnable|running|preempted|semacquire|GC )`)
)

// othersAreBlocked reports whether all other goroutines of the caller's bubble are durably blocked or wait for a mutex.
//
// The runtime takes a goroutine out of its bubble while it starts or assists a garbage collection. So a busy goroutine
// without a bubble may belong to the caller's, and counts too.
func othersAreBlocked() bool {
	stacks := make([]byte, 256<<10)
	size := runtime.Stack(stacks, true)
	for size == len(stacks) {
		stacks = make([]byte, 2*size)
		size = runtime.Stack(stacks, true)
	}
	all := goroutineHeader.FindAllStringSubmatch(string(stacks[:size]), -1)
	callersBubble, others := all[0][2], all[1:]
	return !slices.ContainsFunc(others, func(header []string) bool {
		state, bubble := header[1], header[2]
		if bubble == "" {
			return collectingState.MatchString(state)
		}
		return bubble == callersBubble && !blockedState.MatchString(state)
	})
}
