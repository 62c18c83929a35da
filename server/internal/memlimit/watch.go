package memlimit

import (
	"context"
	"log/slog"
	"runtime"
	"runtime/metrics"
	"time"
)

// Memory is low from lowPercent of the limit on, until it is below relievedPercent. The rest is for garbage, gaps in
// the heap and what comes in before the next collection.
const (
	lowPercent      = 70
	relievedPercent = 60
	criticalPercent = 80

	// collectEvery is the time between forced collections while memory is low. Without them, a quiet process would
	// take two minutes to notice that memory is free again.
	collectEvery  = 10 * time.Second
	criticalEvery = 3 * time.Second
	applyEvery    = 2 * time.Second
	lookEvery     = 50 * time.Millisecond
)

// Watch calls tell whenever memory becomes low or stops being so, and every 10 s in between. It calls shed every 3 s
// while 80 % are in use. It applies the limit anew every 2 s. It returns when ctx ends, or at once if no limit is
// known.
func (l *Limit) Watch(ctx context.Context, log *slog.Logger, tell func(low bool), shed func()) {
	watch(ctx, log, l.Apply, inUse, tell, shed)
}

func watch(ctx context.Context, log *slog.Logger, apply, used func() int, tell func(low bool), shed func()) {
	limit := apply()
	reread := time.Tick(applyEvery)
	var shedAt time.Time
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	collect := time.NewTicker(collectEvery)
	defer collect.Stop()
	for low := false; limit > 0; {
		select {
		case <-tick.C:
		case <-reread:
			if now := apply(); now != limit {
				log.Info("the memory limit has changed", "limit_mib", now>>20, "was_mib", limit>>20)
				limit = now
			}
		case <-collect.C:
			if low {
				runtime.GC()
			}
			if low && used() >= limit/100*relievedPercent {
				tell(true)
			}
		case <-ctx.Done():
			return
		}
		n := used()
		becameLow := !low && n >= limit/100*lowPercent
		relieved := low && n < limit/100*relievedPercent
		if becameLow || relieved {
			low = !low
			tell(low)
		}
		if n >= limit/100*criticalPercent && time.Since(shedAt) >= criticalEvery {
			shedAt = time.Now()
			shed()
		}
	}
}

// inUse returns the bytes of the stacks, and of the heap that was live at the last collection.
func inUse() int {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return int(samples[0].Value.Uint64() + samples[1].Value.Uint64())
}
