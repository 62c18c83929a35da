package main

import (
	"context"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/policies/wasm/wasmtest"
)

// policy measures the call of a policy that only calculates.
func (b *bench) policy() {
	ctx := context.Background()
	host, err := policies.New(policies.Config{})
	b.check(err)
	b.Cleanup(func() { b.check(host.Close()) })
	b.check(host.Lead(ctx, b.engine([]engine.Node{quorum.NewMemory("memory")})))
	_, _, err = host.Put(ctx, "double", double(), policies.Change{})
	b.check(err)
	binding := engine.Binding{Name: "double", Timeout: policies.TimeoutMax} // the machine may be busy
	bound := []engine.Semaphore{{Name: "bench", Definition: engine.Definition{Limit: 100, Policy: binding}}}
	request := engine.Acquire{Wants: []engine.Want{{Semaphore: "bench", Permits: 3}}}
	const calls = 100
	var took timings
	for began := time.Now(); time.Since(began) < b.length; {
		took.measure(func() {
			for range calls {
				weighed, err := host.Weigh(request, bound)
				b.check(err)
				if weighed.Wants[0].Weight != 6 {
					b.Fatalf("bench: the policy made %d of 3", weighed.Wants[0].Weight)
				}
			}
		})
	}
	micros := took.quantile(0.5).Seconds() * 1e6 / calls
	b.report(micros, "µs")
	b.checkTimeRegression(micros, b.baselineResult())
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
