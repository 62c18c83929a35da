package testenv

import (
	"flag"
	"fmt"
	"runtime"
	"testing"
)

// SeedRange has the seeds that the simulations of a package run, which are Count seeds from First on.
type SeedRange struct {
	First, Count uint64
	pkg          string
}

// SeedFlags defines the flags -sim.seed and -sim.seeds, with first and count as their defaults. A package calls it once,
// to set a variable. pkg is that package as `go test` takes it in the repository's root, such as "./engine".
func SeedFlags(pkg string, first uint64, count int) *SeedRange {
	seeds := &SeedRange{pkg: pkg}
	flag.Uint64Var(&seeds.First, "sim.seed", first, "the first seed of each simulation")
	flag.Uint64Var(&seeds.Count, "sim.seeds", uint64(count), "how many seeds each simulation runs")
	return seeds
}

// Run runs a concurrent simulation once for each seed, in subtests with names such as "seed=7". A subtest that fails
// logs the command that repeats it.
func (r *SeedRange) Run(t *testing.T, simulate func(t *testing.T, seed uint64)) {
	Seeded(t)
	name := t.Name()
	for n := range r.Count {
		seed := r.First + n
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Cleanup(func() {
				if t.Failed() && runtime.GOARCH != "wasm" { // A replay prints its own command.
					t.Log(r.advice(name, seed))
				}
			})
			simulate(t, seed)
		})
	}
}

// advice says how to see the failure of a seed again. `make replay` takes only the engine and the quorum.
func (r *SeedRange) advice(test string, seed uint64) string {
	const problem = "The seed does not fix the order of goroutines"
	if r.pkg == "./engine" || r.pkg == "./engine/quorum" {
		return fmt.Sprintf("%s. This looks for an order that fails, and can repeat it exactly:\n"+
			"make replay PACKAGE=%s TEST=%s SEED=%d", problem, r.pkg, test, seed)
	}
	return fmt.Sprintf("%s, so this may fail only in some runs:\n"+
		"go test -count=100 %s -run '^%s$' -sim.seeds=1 -sim.seed=%d", problem, r.pkg, test, seed)
}
