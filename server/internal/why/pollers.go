package why

// A caller that polls with a stay is granted its lease between two calls, and collects it with the next one. Until then
// the permits look held, although nobody works. This file says so, and finds the usual mistake behind it.

import (
	"slices"

	"github.com/permitd/permitd/engine"
)

// explainUncollected says when the oldest of the uncollected leases in the way ends.
func (r *reader) explainUncollected(f *finding, leases []*engine.LeaseInfo) {
	leases = slices.DeleteFunc(slices.Clone(leases), func(l *engine.LeaseInfo) bool { return !l.Uncollected })
	if len(leases) == 0 {
		return
	}
	f.say("%s polls, and has not collected its lease yet. Unless it asks again, the lease ends in %s.",
		leases[0].Holder.Name, durationText(leases[0].EndsIn))
	if others := len(leases) - 1; others > 0 {
		f.say("%s uncollected too.", countText(others, "more lease is", "more leases are"))
	}
	r.explainChangingKeys(f, leases)
}

// explainChangingKeys points out a holder that seems to send a new key with each poll. Each of those polls is a request
// of its own, whose lease blocks permits until its stay is over. The sign is an uncollected lease, and further leases
// or requests of the same holder, none of which was asked for twice.
func (r *reader) explainChangingKeys(f *finding, uncollected []*engine.LeaseInfo) {
	askedOnce := map[program]int{}
	for _, l := range uncollected {
		if l.FirstID == "" { // A second call would have given the request another ID.
			askedOnce[byName(&l.Holder)]++
		}
	}
	waiters, err := r.source.WaitersAfter(r.ctx, f.Semaphore, engine.WaiterInfo{}, pageSize)
	r.recordError(err)
	for _, w := range waiters {
		if w.StaysFor > 0 && w.ID == w.FirstID && askedOnce[byName(&w.Holder)] > 0 {
			askedOnce[byName(&w.Holder)]++
		}
	}
	for _, l := range uncollected {
		if n := askedOnce[byName(&l.Holder)]; n > 1 {
			f.say("%s has left %d requests with different keys, and has come back for none. "+
				"If that is one job, it blocks everybody: it must send the same key with each poll.", l.Holder.Name, n)
			return
		}
	}
}
