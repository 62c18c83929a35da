package policies

import (
	"fmt"
	"slices"
	"testing"

	"github.com/permitd/permitd/engine"
)

// BenchmarkEvaluate measures what a request pays for its policy, which reads one attribute.
func BenchmarkEvaluate(b *testing.B) {
	q := &request{
		semaphore: "db", requested: 1, limit: 100, available: 50, attributes: map[string]string{"tier": "gold"},
	}
	for _, language := range languages {
		module := guest(b, language, "gold")
		h, _ := newHost(b, Config{})
		mustPut(b, h, "gold", module)
		for _, isolation := range []string{IsolationPooled, IsolationFresh} {
			binding := &engine.Binding{Name: "gold", Isolation: isolation, Timeout: generousTimeout}
			b.Run(language+"/"+isolation, func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					if a, _ := h.askPolicy(binding, q, false); a.Weight != 1 {
						b.Fatalf("got %v, want the weight 1", a)
					}
				}
			})
		}
		b.Run(language+"/parallel", func(b *testing.B) {
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					binding := &engine.Binding{Name: "gold", Timeout: generousTimeout}
					if a, _ := h.askPolicy(binding, q, false); a.Weight != 1 {
						b.Errorf("got %v, want the weight 1", a)
					}
				}
			})
		})
	}
}

// BenchmarkEvaluateNumeric measures the policy that may take 2 µs: numbers in, a number out.
func BenchmarkEvaluateNumeric(b *testing.B) {
	h, _ := newHost(b, Config{})
	mustPut(b, h, "p", constantPolicy(2))
	semaphores := []engine.Semaphore{semaphoreWith("p", "")}
	a := engine.Acquire{Wants: []engine.Want{{Semaphore: "db", Permits: 1}}}
	b.ReportAllocs()
	for b.Loop() {
		if weighed, err := h.Weigh(a, semaphores); err != nil || weighed.Wants[0].Weight != 2 {
			b.Fatalf("got %+v, %v; want the weight 2", weighed, err)
		}
	}
}

// BenchmarkInstantiate measures a new instance.
func BenchmarkInstantiate(b *testing.B) {
	for _, language := range languages {
		module := guest(b, language, "gold")
		h, _ := newHost(b, Config{})
		mustPut(b, h, "gold", module)
		r := h.acquireLoadedRunner("gold", "")
		b.Run(language, func(b *testing.B) {
			for b.Loop() {
				i, _, err := r.program.instantiate("", generousTimeout)
				if err != nil {
					b.Fatal(err)
				}
				i.close()
			}
		})
		r.release()
	}
}

// BenchmarkUpload measures an upload of a Go module: new, so that it has to be compiled, and again.
func BenchmarkUpload(b *testing.B) {
	h, _ := newHost(b, Config{})
	for _, again := range []bool{false, true} {
		b.Run(map[bool]string{false: "new", true: "again"}[again], func(b *testing.B) {
			for b.Loop() {
				mustPut(b, h, "gold", goGuest(b, "gold"))
				if !again {
					if err := h.Delete(b.Context(), "gold", Change{}); err != nil {
						b.Fatal(err)
					}
				}
			}
		})
	}
}

// BenchmarkLead measures how long a new leader needs until a Go policy answers.
func BenchmarkLead(b *testing.B) {
	first, s := newHost(b, Config{})
	mustPut(b, first, "gold", goGuest(b, "gold"))
	s.bind("db", engine.Binding{Name: "gold"}, engine.Binding{})
	for b.Loop() {
		h := newFollowerHost(b, Config{})
		if err := h.Lead(b.Context(), s); err != nil {
			b.Fatal(err)
		}
		if a := ask(h, engine.Binding{Name: "gold"}, 1); a.Weight != 2 {
			b.Fatalf("got %v, want the weight 2", a)
		}
		b.StopTimer()
		if err := h.Close(); err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
	}
}

// BenchmarkSwaps measures 500 uploads of a Go module while eight goroutines ask it.
func BenchmarkSwaps(b *testing.B) {
	for b.Loop() {
		swapUnderLoad(b, 500)
	}
}

// BenchmarkWeighByTable measures builtin:weights, compiled.
func BenchmarkWeighByTable(b *testing.B) {
	h, _ := newHost(b, Config{})
	weights := builtins["builtin:weights"]
	mustPut(b, h, "p", weights.module)
	semaphores := []engine.Semaphore{semaphoreWith("p", "")}
	semaphores[0].Definition.Policy.Config = weights.Config
	a := engine.Acquire{Wants: []engine.Want{{Semaphore: "db", Permits: 1}}, Attributes: weights.Attributes}
	b.ReportAllocs()
	for b.Loop() {
		if weighed, err := h.Weigh(a, semaphores); err != nil || weighed.Wants[0].Weight != 2 {
			b.Fatalf("got %+v, %v; want the weight 2", weighed, err)
		}
	}
}

// BenchmarkWeighByList measures one policy alone, and lists of it. Each further step should add about the first's time.
func BenchmarkWeighByList(b *testing.B) {
	h, _ := newHost(b, Config{})
	mustPut(b, h, "p", constantPolicy(2))
	a := engine.Acquire{Wants: []engine.Want{{Semaphore: "db", Permits: 1}}}
	for _, steps := range []int{1, 2, StepsMax} {
		semaphores := []engine.Semaphore{semaphoreWith("", "")}
		semaphores[0].Definition.Policy = chainOf(b, slices.Repeat([]string{"p"}, steps)...)
		b.Run(fmt.Sprint("steps=", steps), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if weighed, err := h.Weigh(a, semaphores); err != nil || weighed.Wants[0].Weight != 2 {
					b.Fatalf("got %+v, %v; want the weight 2", weighed, err)
				}
			}
		})
	}
}
