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
var baseline = released.Last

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

// slowTime is a time that has missed its target.
type slowTime struct {
	// index is its position among the results of the row.
	index  int
	value  float64
	target float64
	unit   string
}

// checkTime reports a time, which depends on the machine. So a time above its target does not fail the row by itself,
// and compareSlowTimes compares it with the baseline's.
//
// A time within its target is not compared. Most such times are the longest pause after one random election, and
// differ by more than lossMax between two runs of the same program.
func (b *bench) checkTime(target, got float64, unit string) {
	if got > target {
		b.slowTimes = append(b.slowTimes, slowTime{index: len(b.results), value: got, target: target, unit: unit})
	}
	b.report(got, unit)
	b.bars = append(b.bars, fmt.Sprintf("<= %v or the release's", target))
}

// compareSlowTimes checks each of slowTimes against the baseline. It calls runBaseline only if there is such a time.
func (b *bench) compareSlowTimes(runBaseline func() []string) {
	if len(b.slowTimes) == 0 {
		return
	}
	old := runBaseline()
	if old == nil {
		return
	}
	for _, ours := range b.slowTimes {
		if ours.index >= len(old) || !strings.HasSuffix(old[ours.index], " "+ours.unit) {
			b.Fatalf("bench: release %s has the results %q, want %q at index %d", baseline, old, ours.unit, ours.index)
		}
		b.checkTimeRegression(ours.value, b.number(old[ours.index]))
		b.report(ours.value/ours.target, "x the target")
	}
	// Without this mark, a time could grow by lossMax with each release, and nobody would notice.
	if !b.slower && !b.missedBar {
		b.bars = append(b.bars, "**passed only against the release**")
	}
}

// asBaseline is the environment variable that tells the benchmark that it runs as another benchmark's baseline.
const asBaseline = "BENCH_AS_BASELINE"

// baselineResult returns the number in the first of baselineResults. Under asBaseline it returns NaN, which fails no
// comparison.
func (b *bench) baselineResult() float64 {
	results := b.baselineResults()
	if results == nil {
		return math.NaN()
	}
	return b.number(results[0])
}

// baselineResults stops all that the current benchmark has started. It then runs the benchmark of the same name in the
// baseline's source tree, and returns the results in the table row that this prints, such as "0.1 s" and "0 errors".
//
// Under asBaseline it returns nil. Otherwise each release would measure its predecessor.
func (b *bench) baselineResults() []string {
	b.End()
	if os.Getenv(asBaseline) != "" {
		return nil
	}
	source, err := baseline.Source()
	b.check(err)
	cmd := exec.Command("go", "run", "-C", source, baseline.BuildFlag(), "-buildvcs=false",
		"./deploy/bench", "-time", b.length.String(), b.row)
	cmd.Env = append(os.Environ(), asBaseline+"=1")
	out, err := cmd.CombinedOutput()
	_, line, _ := strings.Cut(string(out), "`"+b.row+"` | ")
	_, line, _ = strings.Cut(line, " | ") // This skips the description.
	results, _, found := strings.Cut(line, " | ")
	// An error alone is no failure, because the command also exits with 1 if it misses one of its own targets.
	if !found {
		b.Fatalf("bench: release %s: %v\n%s", baseline, err, out)
	}
	return strings.Split(results, ", ")
}

// number returns the number at the start of a result.
func (b *bench) number(result string) (n float64) {
	_, err := fmt.Sscan(result, &n)
	b.check(err)
	return n
}
