package policies

import (
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// largePolicy returns a module of 200 kB that answers with weight. The host expects it to take 6 MB when interpreted.
func largePolicy(weight int64) []byte {
	return Cat(constantPolicy(weight), Section(0, Text("padding"), make([]byte, 200_000)))
}

// countRunning returns how many of the named policies are loaded.
func countRunning(h *Host, names ...string) (running int) {
	for _, name := range names {
		if r := h.acquireLoadedRunner(name, ""); r != nil {
			r.release()
			running++
		}
	}
	return running
}

// Three large policies are enforced, and a fourth is a shadow that is asked even before the new leader loads anything.
// The compiler is occupied, so whatever is loaded stays interpreted.
func TestANewLeaderInterpretsAsManyPoliciesAsFitAndTheEnforcedOnesFirst(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		memoryLimit               int64
		wantEnforced, wantShadows int
	}{
		"all fit":           {memoryLimit: 80e6, wantEnforced: 3, wantShadows: 1},
		"two fit":           {memoryLimit: 40e6, wantEnforced: 2},
		"not even one fits": {memoryLimit: 1e6, wantEnforced: 1},
	} {
		t.Run(name, func(t *testing.T) {
			oldLeader, store := newHost(t, Config{Engine: Interpreter})
			shadow := engine.Binding{Name: "shadow"}
			mustPut(t, oldLeader, "shadow", largePolicy(9))
			mustPut(t, oldLeader, "small", constantPolicy(7))
			for i, name := range []string{"a", "b", "c"} {
				mustPut(t, oldLeader, name, largePolicy(int64(i+1)))
				store.bind(name, engine.Binding{Name: name}, shadow)
			}
			h := newFollowerHost(t, Config{Engine: Compiler})
			h.interpreterRoom = newInterpreterRoom(c.memoryLimit)
			h.compiler.childSlot <- struct{}{} // This occupies the compiler.

			h.askShadow(shadow, &request{semaphore: "a", requested: 1, limit: 10}, Answer{})
			testenv.NoError(t, h.Lead(t.Context(), store))

			enforced, shadows := countRunning(h, "a", "b", "c"), countRunning(h, "shadow")
			if enforced != c.wantEnforced || shadows != c.wantShadows {
				t.Errorf("%d enforced policies and %d shadows run, want %d and %d",
					enforced, shadows, c.wantEnforced, c.wantShadows)
			}
			if a := ask(h, engine.Binding{Name: "small"}, 1); a.Weight != 7 {
				t.Errorf("a small policy answered %v, want the weight 7 without waiting for room", a)
			}

			<-h.compiler.childSlot // The compiler is free again.
			testenv.AwaitEqual(t, "all policies run", 4, func() int { return countRunning(h, "a", "b", "c", "shadow") })
		})
	}
}
