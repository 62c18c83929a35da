package semaphore

import (
	"flag"
	"os"
	"runtime/debug"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

var simSeeds = flag.Uint64("sim.seeds", uint64(testenv.Seeds(10)), "how many seeds of each simulation to run")

// longIfRacing leaves a test out of the short run under the race detector. It is for tests that compute much, on one goroutine.
func longIfRacing(t *testing.T) {
	t.Helper()
	if testenv.Racing() {
		testenv.Long(t)
	}
}

// seedsUpTo is for simulations to which further seeds add little.
func seedsUpTo(most uint64) uint64 { return min(most, *simSeeds) }

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the tests have small heaps and much garbage
	os.Exit(m.Run())
}
