package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/policies/wasm/wasmtest"
)

// policy measures the call of a policy that only calculates.
func (b *bench) policy() {
	micros := b.weighingMicros(1)[0]
	b.report(micros, "µs")
	b.checkTimeRegression(micros, b.baselineResult())
}

// furtherStep measures what each further step adds to a list of policies.
func (b *bench) furtherStep() {
	micros := b.weighingMicros(1, policies.StepsMax)
	added := (micros[1] - micros[0]) / (policies.StepsMax - 1)
	b.report(added, "µs")
	b.atMost(1.25, added/micros[0], "x one policy")
}

// weighingMicros returns the median microseconds that a list of each length takes to weigh a request. The lists take
// turns, so that a busy machine slows them alike.
func (b *bench) weighingMicros(lengths ...int) (micros []float64) {
	ctx := context.Background()
	host, err := policies.New(policies.Config{})
	b.check(err)
	b.Cleanup(func() { b.check(host.Close()) })
	b.check(host.Lead(ctx, b.engine([]engine.Node{quorum.NewMemory("memory")})))
	_, _, err = host.Put(ctx, "double", double(), policies.Change{})
	b.check(err)
	step := engine.Binding{Name: "double", Timeout: policies.TimeoutMax} // the machine may be busy
	request := engine.Acquire{Wants: []engine.Want{{Semaphore: "bench", Permits: 3}}}
	const calls = 100
	took := make([]timings, len(lengths))
	for began := time.Now(); time.Since(began) < b.length; {
		for i, length := range lengths {
			binding, err := policies.Chain(slices.Repeat([]engine.Binding{step}, length)...)
			b.check(err)
			bound := []engine.Semaphore{{Name: "bench", Definition: engine.Definition{Limit: 1000, Policy: binding}}}
			took[i].measure(func() {
				for range calls {
					weighed, err := host.Weigh(request, bound)
					b.check(err)
					if weighed.Wants[0].Weight != 3<<length {
						b.Fatalf("bench: %d policies made %d of 3", length, weighed.Wants[0].Weight)
					}
				}
			})
		}
	}
	for i := range took {
		micros = append(micros, took[i].quantile(0.5).Seconds()*1e6/calls)
	}
	return micros
}

// double is a module that has each request weigh twice what it asks for.
func double() []byte {
	var m wasmtest.Builder
	const kindFunc, kindMemory = 0, 2
	const localGet, i64Add = 0x20, 0x7c
	m.Memories = [][]byte{{0, 1}} // The memory has no maximum, and starts with one page.
	m.Export("memory", kindMemory, 0)
	m.Export("permitd_abi_v1", kindFunc, m.Func("", ""))
	doubleFirstArgument := []byte{localGet, 0, localGet, 0, i64Add}
	m.Export("evaluate", kindFunc, m.Func(strings.Repeat(wasmtest.Int64, 4), wasmtest.Int64, doubleFirstArgument))
	return m.Bytes()
}
