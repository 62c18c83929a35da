package policies

import (
	"context"
	"errors"
	"runtime/debug"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/permitd/permitd/engine"
)

// A new leader has no compiled code, so it interprets each module until the compiler gets to it. For a policy in Go,
// that takes about 70 MB, and eight of them would kill a server with 512 MiB. This file decides in which order the
// bound policies are loaded, and how many modules are interpreted together.

const (
	// interpretedBytesPerByte is how much memory the interpreter needs for each byte of a module.
	interpretedBytesPerByte = 30
	// smallModuleBytesMax is the size up to which a module never waits for room. The built-in policies are smaller.
	smallModuleBytesMax = 128 << 10
)

// interpreterRoom limits the memory of the modules that are interpreted until they are compiled.
type interpreterRoom struct {
	bytes    *semaphore.Weighted
	bytesMax int64
	// ranOut is closed by markRanOut, when a module first has to wait.
	ranOut     chan struct{}
	markRanOut func()
}

// newInterpreterRoom takes a third of memoryLimit, which is in bytes. The rest is for the state and the compiler. With
// half, a server of 512 MiB that has 100,000 leases runs out of memory.
func newInterpreterRoom(memoryLimit int64) *interpreterRoom {
	r := &interpreterRoom{bytesMax: memoryLimit / 3, ranOut: make(chan struct{})}
	r.bytes = semaphore.NewWeighted(r.bytesMax)
	r.markRanOut = sync.OnceFunc(func() { close(r.ranOut) })
	return r
}

// reserve waits until there is room for module, or ctx ends. A module that exceeds the whole room runs alone. The
// caller must call release once the module is compiled.
func (r *interpreterRoom) reserve(ctx context.Context, module []byte) (release func(), _ error) {
	if len(module) <= smallModuleBytesMax {
		return func() {}, nil
	}
	needed := min(int64(len(module))*interpretedBytesPerByte, r.bytesMax)
	if !r.bytes.TryAcquire(needed) {
		r.markRanOut()
		if err := r.bytes.Acquire(ctx, needed); err != nil {
			return nil, err
		}
		debug.FreeOSMemory() // The module that made room is garbage now, but still takes its memory.
	}
	return func() { r.bytes.Release(needed) }, nil
}

// preload loads the versions that have a binding, the enforced ones first. If they do not fit into memory together, it
// returns early and goes on in the background, so that the server does not wait for the compiler to become ready. Its
// other semaphores work meanwhile.
func (h *Host) preload(ctx context.Context, uses map[string][]use) error {
	done := make(chan struct{})
	h.background(func() {
		defer close(done)
		h.loadBound(uses, false /* shadow */)
		h.markEnforcedLoaded()
		h.loadBound(uses, true /* shadow */)
	})
	select {
	case <-done:
	case <-h.interpreterRoom.ranOut:
	case <-h.ctx.Done():
	case <-ctx.Done():
	}
	return ctx.Err()
}

// loadBound loads the versions that are bound as shadows, or else the enforced ones, one after another.
func (h *Host) loadBound(uses map[string][]use, shadow bool) {
	for name, bindings := range uses {
		seen := map[string]bool{}
		for _, u := range bindings {
			if u.Shadow != shadow || seen[u.Version] {
				continue
			}
			seen[u.Version] = true
			r, err := h.acquireRunner(h.ctx, name, u.Version)
			switch {
			case err == nil:
				r.release()
			case h.ctx.Err() != nil, errors.Is(err, engine.ErrClosed):
				return
			default:
				h.log.Error("a semaphore has a policy that cannot run",
					"semaphore", u.Semaphore, "policy", name, "error", err)
			}
		}
	}
}
