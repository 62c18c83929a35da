package memlimit

import (
	"context"
	"log/slog"
	"runtime"
	"runtime/metrics"
	"time"
)

// Memory becomes low when lowPercent of the limit is in use, and stays low until the use falls below relievedPercent.
// The memory above lowPercent is for garbage, gaps in the heap and what is allocated before the next collection.
const (
	lowPercent      = 70
	relievedPercent = 60
	criticalPercent = 80

	// collectEvery is the time between forced collections while memory is low. Without them, a quiet process would
	// take two minutes to notice that memory is free again.
	collectEvery  = 10 * time.Second
	criticalEvery = 3 * time.Second
	applyEvery    = 2 * time.Second
	pollEvery     = 50 * time.Millisecond
)

// Watch calls setLow whenever memory becomes low or stops being low, and every 10 s while it is low. While at least 80%
// of the limit is in use, it calls shedLoad every 3 s. It calls Apply every 2 s, since the system's limits can change.
// It also paces the garbage collector. It returns when ctx ends, or at once if no limit is known.
func (l *Limit) Watch(ctx context.Context, log *slog.Logger, setLow func(low bool), shedLoad func()) {
	apply := func() int {
		limit := l.Apply()
		l.pacer.measure(limit)
		return limit
	}
	used := func() int {
		live := inUse()
		l.pacer.pace(live)
		return live
	}
	watch(ctx, log, apply, used, setLow, shedLoad)
}

func watch(ctx context.Context, log *slog.Logger, apply, used func() int, setLow func(low bool), shedLoad func()) {
	limit := apply()
	reread := time.Tick(applyEvery)
	var shedAt time.Time
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	collect := time.NewTicker(collectEvery)
	defer collect.Stop()
	for low := false; limit > 0; {
		select {
		case <-tick.C:
		case <-reread:
			if latest := apply(); latest != limit {
				log.Info("the memory limit has changed", "limit_mib", latest>>20, "was_mib", limit>>20)
				limit = latest
			}
		case <-collect.C:
			if low {
				runtime.GC()
			}
			if low && used() >= limit/100*relievedPercent {
				setLow(true)
			}
		case <-ctx.Done():
			return
		}
		n := used()
		becameLow := !low && n >= limit/100*lowPercent
		relieved := low && n < limit/100*relievedPercent
		if becameLow || relieved {
			low = !low
			setLow(low)
		}
		if n >= limit/100*criticalPercent && time.Since(shedAt) >= criticalEvery {
			shedAt = time.Now()
			shedLoad()
		}
	}
}

// inUse returns the bytes of the stacks, and of the heap that was live at the last collection.
func inUse() int {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return int(samples[0].Value.Uint64() + samples[1].Value.Uint64())
}
