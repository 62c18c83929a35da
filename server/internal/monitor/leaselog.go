package monitor

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/permitd/permitd/engine"
)

// LeaseLogMax is how many lines wait for a slow log. Further ones are dropped.
const LeaseLogMax = 10_000

// LeaseLog writes a line for each lease that ends, from a goroutine of its own.
type LeaseLog struct {
	// queue is nil if the log is off.
	queue   chan engine.HistoryEntry
	done    chan struct{}
	dropped atomic.Int64
}

// Start turns the log on. Call Close afterwards.
func (l *LeaseLog) Start(log *slog.Logger) {
	l.queue = make(chan engine.HistoryEntry, LeaseLogMax)
	l.done = make(chan struct{})
	go func() {
		defer close(l.done)
		var reported int64
		for e := range l.queue {
			log.LogAttrs(context.Background(), slog.LevelInfo, "lease", leaseAttrs(&e)...)
			// Warn of dropped lines once the log has caught up, or earlier if there are very many.
			n := l.dropped.Load()
			if n > reported && (len(l.queue) == 0 || n-reported >= LeaseLogMax) {
				log.Warn("the log is too slow: lease lines were dropped", "count", n-reported)
				reported = n
			}
		}
	}()
}

// Add queues the line for an ended lease, or drops it if the queue is full. It never blocks.
func (l *LeaseLog) Add(e engine.HistoryEntry) {
	select {
	case l.queue <- e:
	default:
		l.dropped.Add(1)
	}
}

// Close waits for the remaining lines until ctx ends. Close the engine first, since Add must not follow Close.
func (l *LeaseLog) Close(ctx context.Context) {
	if l.queue == nil {
		return
	}
	close(l.queue)
	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

func (l *LeaseLog) collector() prometheus.Collector {
	return prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "permitd_lease_log_dropped_total",
		Help: "Lines of --log-leases that were dropped because the log was too slow.",
	}, func() float64 { return float64(l.dropped.Load()) })
}

func leaseAttrs(e *engine.HistoryEntry) []slog.Attr {
	const attrsMax = 18
	attrs := append(make([]slog.Attr, 0, attrsMax),
		slog.String("semaphore", e.Semaphore),
		slog.String("id", e.ID),
		slog.Int64("fence", e.Fence),
		slog.Int("permits", e.Slots.Len()),
		slog.String("slots", e.Slots.String()),
		slog.String("holder", e.Holder),
		slog.String("principal", e.Principal),
		slog.String("address", e.Address),
		slog.Time("granted_at", e.Start.UTC()),
		slog.Int64("waited_ms", e.Waited.Milliseconds()),
		slog.Int64("held_ms", e.End.Sub(e.Start).Milliseconds()),
		slog.String("outcome", e.Outcome),
	)
	if e.Revoked {
		attrs = append(attrs, slog.Bool("revoked", true))
	}
	if e.OverLimit {
		attrs = append(attrs, slog.Bool("over_limit", true))
	}
	optionals := [][2]string{{"reason", e.Reason}, {"slot_names", strings.Join(e.SlotNames, ",")}, {"share", e.Tenant}}
	for _, optional := range optionals {
		if optional[1] != "" {
			attrs = append(attrs, slog.String(optional[0], optional[1]))
		}
	}
	var cost []slog.Attr
	for _, amounts := range []map[string]int64{e.Cost, e.Unpaid} { // At most one of them has entries.
		for _, budget := range slices.Sorted(maps.Keys(amounts)) {
			cost = append(cost, slog.Int64(budget, amounts[budget]))
		}
	}
	return append(attrs, slog.GroupAttrs("cost", cost...)) // slog leaves out an empty group.
}
