package main

import (
	"fmt"
	"os/exec"
	"strings"

	"github.com/permitd/permitd/deploy/internal/released"
)

// baseline is the release that the checkout is compared with.
const baseline = released.Last

// lossMax is the part of the release's speed that the checkout may lose.
const lossMax = 0.1

// keepsRate compares a figure of which more is better with the release's. A loss counts only if a rerun of the row
// confirms it.
func (b *bench) keepsRate(ours, old float64) {
	b.report(ours/old, "x the release")
	b.bars = append(b.bars, fmt.Sprint(">= ", 1-lossMax))
	b.slower = b.slower || ours/old < 1-lossMax
}

// keepsTime is keepsRate for a figure of which less is better.
func (b *bench) keepsTime(ours, old float64) {
	b.report(ours/old, "x the release")
	b.bars = append(b.bars, fmt.Sprint("<= ", 1+lossMax))
	b.slower = b.slower || ours/old > 1+lossMax
}

// releasedResult ends what the row has started, and returns the first result of the same row in the release's own
// benchmark.
func (b *bench) releasedResult() (result float64) {
	b.End()
	// That benchmark needs its own baseline in the cache, since it runs outside the repository.
	for _, r := range released.All {
		_, err := r.Source()
		b.check(err)
	}
	source, err := baseline.Source()
	b.check(err)
	cmd := exec.Command("go", "run", "-C", source, "-buildvcs=false",
		"./deploy/bench", "-time", b.length.String(), b.row)
	out, err := cmd.CombinedOutput()
	_, line, _ := strings.Cut(string(out), "`"+b.row+"` | ")
	_, results, _ := strings.Cut(line, " | ")
	if n, _ := fmt.Sscan(results, &result); n == 0 { // its exit code also tells of its own bars
		b.Fatalf("bench: release %s: %v\n%s", baseline, err, out)
	}
	return result
}
