package engine

import (
	"context"
	"time"
)

// View is a semaphore with its first leases and waiters, all read at one moment.
type View struct {
	Semaphore Semaphore
	Leases    []LeaseInfo
	Waiters   []WaiterInfo
	// At is that moment on the leader's clock.
	At time.Duration
}

// viewItemsMax is the number of semaphores, leases and waiters after which Views lets the leader's loop go on.
const viewItemsMax = 250

// Views reads the named semaphores in order, each with up to count leases and count waiters. The view of an unknown
// semaphore is nil. To keep the leader responsive, Views may stop after any name. Call it again with the names that
// remain. On a follower, the error is ErrNotLeader.
func (e *Engine) Views(ctx context.Context, names []string, count int) ([]*View, error) {
	return runOnLeader(ctx, e, returnAtOnce, func(l *leader, now time.Duration) (views []*View, _ error) {
		requests := 0
		for len(views) < len(names) && len(views)+requests < viewItemsMax {
			v := l.view(now, names[len(views)], count)
			views = append(views, v)
			if v != nil {
				requests += len(v.Leases) + len(v.Waiters)
			}
		}
		return views, nil
	})
}

func (l *leader) view(now time.Duration, name string, count int) *View {
	found, err := l.state.Semaphore(now, name)
	if err != nil { // The only error of the three reads is that the semaphore does not exist.
		return nil
	}
	v := &View{Semaphore: found, At: now}
	v.Leases, _, _ = l.state.Leases(now, name, "", 0, 0, count)
	for i := range v.Leases {
		l.recorder.setGrantedAt(&v.Leases[i])
	}
	if found.Status.Waiting > 0 {
		v.Waiters, _ = l.state.Waiters(now, name, count)
	}
	return v
}
