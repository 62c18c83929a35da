package main

import (
	"fmt"
	"math"
	"os"
	"os/exec"
	"strings"

	"github.com/permitd/permitd/deploy/internal/released"
)

// baseline is the release that the checkout is compared with.
const baseline = released.Last

// lossMax is the fraction by which the checkout may be slower than the baseline.
const lossMax = 0.1

// checkRateRegression compares the checkout's figure ours with the baseline's figure old, where more is better. A
// regression fails the benchmark only if a second run confirms it.
func (b *bench) checkRateRegression(ours, old float64) {
	b.report(ours/old, "x the release")
	b.bars = append(b.bars, fmt.Sprint(">= ", 1-lossMax))
	b.slower = b.slower || ours/old < 1-lossMax
}

// checkTimeRegression is checkRateRegression for a figure of which less is better.
func (b *bench) checkTimeRegression(ours, old float64) {
	b.report(ours/old, "x the release")
	b.bars = append(b.bars, fmt.Sprint("<= ", 1+lossMax))
	b.slower = b.slower || ours/old > 1+lossMax
}

// asBaseline is the environment variable that tells the benchmark that it runs as another benchmark's baseline.
const asBaseline = "BENCH_AS_BASELINE"

// baselineResult stops all that the current benchmark has started. It then runs the benchmark of the same name in the
// baseline's source tree, and returns the first result in the table row that this prints.
//
// Under asBaseline it returns NaN, which fails no comparison. Otherwise each release would measure its predecessor.
func (b *bench) baselineResult() (result float64) {
	b.End()
	if os.Getenv(asBaseline) != "" {
		return math.NaN()
	}
	source, err := baseline.Source()
	b.check(err)
	cmd := exec.Command("go", "run", "-C", source, "-buildvcs=false", "./deploy/bench", "-time", b.length.String(), b.row)
	cmd.Env = append(os.Environ(), asBaseline+"=1")
	out, err := cmd.CombinedOutput()
	_, line, _ := strings.Cut(string(out), "`"+b.row+"` | ")
	_, results, _ := strings.Cut(line, " | ")
	// An error alone is no failure, because the command also exits with 1 if it misses one of its own targets.
	if n, _ := fmt.Sscan(results, &result); n == 0 {
		b.Fatalf("bench: release %s: %v\n%s", baseline, err, out)
	}
	return result
}
