package monitor

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func tickAt(n int) Tick {
	return Tick{At: time.Unix(int64(5*n), 0), Span: SampleEvery + time.Duration(n)}
}

// The model keeps every sample. A chart must have the same, or only the latest of them if memory is short.
func TestAChartHasTheSamplesThatWereTaken(t *testing.T) {
	t.Parallel()
	for name, bytesMax := range map[string]int{"enough memory": math.MaxInt, "little memory": 6000} {
		random := rand.New(rand.NewPCG(1, 2))
		var cs charts
		model := map[string][]Sample{}
		// Each semaphore changes in one of so many samples.
		calm := []int{1, 3, 50, 400}
		points := make([]point, len(calm))
		for n := range 3 * SamplesMax {
			var chosen []Ranked[point]
			for i, every := range calm {
				name, p := fmt.Sprint("s", i), &points[i]
				if random.IntN(1000) == 0 { // It loses its chart.
					delete(model, name)
					continue
				}
				if random.IntN(every) == 0 {
					p.Grants = random.Int32N(2)
					p.cost = Costs{{"tokens", random.Float64()}}[:random.IntN(2)]
				}
				chosen = append(chosen, Ranked[point]{Name: name, Item: *p})
				model[name] = append(model[name], Sample{tickAt(n), p.Measures, p.cost})
			}

			cs = cs.extended(tickAt(n), chosen, bytesMax)

			if n%37 != 0 {
				continue
			}
			for semaphore, all := range model {
				got, length := cs.samples(semaphore, SamplesMax), min(len(all), SamplesMax)
				if bytesMax != math.MaxInt {
					length = max(len(got), min(length, 4))
				}
				sameCosts := cmp.Transformer("text", func(c Costs) string { return fmt.Sprint(c) })
				if diff := cmp.Diff(all[len(all)-length:], got, sameCosts); diff != "" {
					t.Fatalf("%s, %s after %d ticks (-want +got):\n%s", name, semaphore, n, diff)
				}
			}
		}
	}
}

// fillCharts samples 1,000 semaphores for longer than a chart lasts. It returns their charts, and how much they have
// added to the heap. No test that uses it may be parallel.
func fillCharts(bytesMax int, sample func(tick int) point) (cs charts, heapBytes int) {
	liveHeap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	chosen := make([]Ranked[point], 1000)
	for i := range chosen {
		chosen[i].Name = fmt.Sprint("s", i)
	}
	before := liveHeap()
	for n := range SamplesMax + 20 {
		for i := range chosen {
			chosen[i].Item = sample(n)
		}
		cs = cs.extended(tickAt(n), chosen, bytesMax)
	}
	heapBytes = liveHeap() - before
	runtime.KeepAlive(chosen)
	return cs, heapBytes
}

func TestTheChartOfAnIdleSemaphoreIsWholeAndTakesAlmostNoMemory(t *testing.T) {
	cs, heapBytes := fillCharts(1<<20, func(int) point { return point{Limit: 1} })

	if got := len(cs.samples("s999", SamplesMax)); got != SamplesMax || heapBytes > 250_000 {
		t.Errorf("got %d samples, and %d bytes for 1,000 charts, want %d and at most 250,000",
			got, heapBytes, SamplesMax)
	}
}

func TestBusyChartsFitIntoTheirMemoryAndTheFirstAreWhole(t *testing.T) {
	const bytesMax = 2 << 20 // That is the part of a memory limit of 64 MiB.
	for _, budgets := range []int{0, 1, 3} {
		cs, heapBytes := fillCharts(bytesMax, func(tick int) point {
			p := point{Grants: int32(tick)}
			for _, budget := range []string{"a", "b", "c"}[:budgets] {
				p.cost = p.cost.plus(budget, 1)
			}
			return p
		})

		if heapBytes > bytesMax {
			t.Errorf("%d budgets: got %d bytes, want at most %d", budgets, heapBytes, bytesMax)
		}
		first, last := len(cs.samples("s0", SamplesMax)), len(cs.samples("s999", SamplesMax))
		if first != SamplesMax || last < 3 {
			t.Errorf("%d budgets: got %d samples in the first chart and %d in the last, want %d and at least 3",
				budgets, first, last, SamplesMax)
		}
	}
}
