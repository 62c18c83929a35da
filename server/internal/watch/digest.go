package watch

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"reflect"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/monitor"
)

// A digest tells cheaply whether a watched semaphore may have changed. It covers every field that is not taken out
// here, so a forgotten field costs time, but hides no change. topicItem.differs decides what a client hears.

// digestSeed differs between processes. That is fine, since only the leader computes digests.
var digestSeed = maphash.MakeSeed()

// digestOf hashes v, which may be nil, without the fields that change only as time passes. The result depends on the
// term, because the leader's clock stands still during a failover, which moves the ends of leases.
func (ts *Topics) digestOf(v *engine.View, term int64) uint64 {
	sum := hashNext(0, term)
	if v == nil {
		return sum
	}
	for _, l := range v.Leases {
		l.Age, l.EndsIn, l.GrantedAt = 0, 0, time.Time{}
		sum = hashDeep(sum, reflect.ValueOf(l))
	}
	for _, w := range v.Waiters {
		w.Waited = 0
		w.StaysFor = min(1, w.StaysFor) // This drops the countdown, but keeps whether the waiter has a stay.
		sum = hashDeep(sum, reflect.ValueOf(w))
	}
	sem := v.Semaphore
	sum = hashNext(sum, ts.denials.DeniesEverybody(cmp.Or(sem.Template, sem.Name)))
	st := &sem.Status
	st.OldestWait, st.IdleFor, st.Starved = 0, 0, 0
	st.RecoveryPause = min(1, st.RecoveryPause.Truncate(time.Millisecond))
	st.Backoff = (st.Backoff + 999*time.Millisecond).Truncate(time.Second)
	st.Obstacle.For = monitor.ShortFor(&sem)
	if st.NextEnd > 0 {
		st.NextEnd += v.At
	}
	if st.Observed != nil {
		sum = hashNext(sum, st.Observed.Requests)
	}
	sum = hashDeep(sum, reflect.ValueOf(st.Detail))
	// Each read allocates these two anew. The definition's Limits are never modified, so their address will do.
	st.Observed, st.Detail = nil, nil
	return hashNext(sum, sem)
}

// hashNext returns the hash of sum and value together. Pointers in value count by their addresses.
func hashNext[T comparable](sum uint64, value T) uint64 {
	type pair struct {
		sum   uint64
		value T
	}
	return maphash.Comparable(digestSeed, pair{sum, value})
}

// hashDeep is like hashNext, but follows pointers, slices and maps. v must be plain data without cycles.
func hashDeep(sum uint64, v reflect.Value) uint64 {
	switch kind := v.Kind(); {
	case v.CanInt():
		return hashNext(sum, v.Int())
	case kind == reflect.String:
		return hashNext(sum, v.String())
	case v.IsZero():
		return hashNext(sum, 0)
	case v.Type() == reflect.TypeFor[semaphore.BudgetStatus]():
		budget := v.Interface().(semaphore.BudgetStatus)
		budget.Refill = 0 // This changes only as time passes.
		return hashNext(sum, budget)
	case kind == reflect.Pointer:
		return hashDeep(sum, v.Elem())
	case kind == reflect.Struct:
		count := v.NumField() // The iterator v.Fields would also build a description of each field.
		for i := range count {
			sum = hashDeep(sum, v.Field(i))
		}
		return sum
	case kind == reflect.Slice:
		for i := range v.Len() {
			sum = hashDeep(sum, v.Index(i))
		}
		return hashNext(sum, v.Len())
	case kind == reflect.Map:
		var entries uint64
		for key, value := range v.Seq2() {
			entries += hashDeep(hashDeep(0, key), value) // Addition makes the order irrelevant.
		}
		return hashNext(sum, entries)
	case kind == reflect.Bool:
		return hashNext(sum, v.Bool())
	}
	return hashNext(sum, fmt.Sprint(v))
}
