package testenv

import (
	"flag"
	"fmt"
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
	name := t.Name()
	for n := range r.Count {
		seed := r.First + n
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Cleanup(func() {
				if t.Failed() {
					t.Log("The seed does not fix the order of goroutines, so this may fail only in some runs:")
					t.Logf("go test -count=100 %s -run '^%s$' -sim.seeds=1 -sim.seed=%d", r.pkg, name, seed)
				}
			})
			simulate(t, seed)
		})
	}
}
