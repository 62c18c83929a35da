package semaphore

import (
	"os"
	"runtime/debug"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

var simSeeds = testenv.SeedFlags("./engine/semaphore", 0, testenv.Seeds(10))

// longIfRacing leaves a test out of the short run under the race detector. It is for tests that compute much, on one goroutine.
func longIfRacing(t *testing.T) {
	t.Helper()
	if testenv.Racing() {
		testenv.Long(t)
	}
}

// seedsUpTo is for simulations to which further seeds add little.
func seedsUpTo(most uint64) uint64 { return min(most, simSeeds.Count) }

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the tests have small heaps and much garbage
	os.Exit(m.Run())
}
