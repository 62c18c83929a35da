package memlimit

import (
	"context"
	"runtime/metrics"
	"time"
)

// Memory is low from lowPercent of the limit on, until it is below relievedPercent. The rest is for garbage, gaps in the heap and
// what comes in before the next collection.
const (
	lowPercent      = 70
	relievedPercent = 60
	lookEvery       = 50 * time.Millisecond
)

// Watch calls tell whenever memory becomes low or stops being so, until ctx ends. limit is in bytes; with 0 it returns at once.
func Watch(ctx context.Context, limit int, tell func(low bool)) { watch(ctx, limit, inUse, tell) }

func watch(ctx context.Context, limit int, used func() int, tell func(low bool)) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for low := false; limit > 0; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if n := used(); !low && n >= limit/100*lowPercent || low && n < limit/100*relievedPercent {
			low = !low
			tell(low)
		}
	}
}

// inUse returns the bytes of the stacks, and of the heap that was live at the last collection.
func inUse() int {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return int(samples[0].Value.Uint64() + samples[1].Value.Uint64())
}
