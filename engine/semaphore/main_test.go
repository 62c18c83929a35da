package semaphore

import (
	"os"
	"runtime/debug"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// simSeeds has the seeds that each simulation runs with. The flags -sim.seed and -sim.seeds set them.
var simSeeds = testenv.SeedFlags("./engine/semaphore", 0, testenv.Seeds(10))

// longIfRacing skips a test under -short -race. It is for slow tests on one goroutine, which can have no race.
func longIfRacing(t *testing.T) {
	t.Helper()
	if testenv.Racing() {
		testenv.Long(t)
	}
}

// seedsUpTo returns the number of seeds to run, up to limit. It is for simulations that gain little from more seeds.
func seedsUpTo(limit uint64) uint64 { return min(limit, simSeeds.Count) }

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the tests have small heaps and much garbage
	os.Exit(m.Run())
}
