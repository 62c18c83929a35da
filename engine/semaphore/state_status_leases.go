package semaphore

import (
	"iter"
	"math"
	"time"
)

// This file lists and finds leases for the API and the console.

// LeaseInfo is a snapshot of a lease, with its age and its remaining time.
type LeaseInfo struct {
	Lease
	Age time.Duration
	// EndsIn is Never for a lease without an end, and 0 for one that cools.
	EndsIn time.Duration
	// Cooling says that the lease has ended, and that MinHold is not over.
	Cooling bool
	// Disconnected says that the connection which kept the lease has ended, and that no other has taken its place.
	Disconnected bool
	// GrantedAt is the wall time of the grant. The State leaves it zero, and the engine sets it. Age cannot give that
	// time, because the leader's clock stands still while no server runs.
	GrantedAt time.Time
	// UncountedAt has the semaphores with an added limit against which the lease does not count.
	UncountedAt []string
}

// Leases returns at most count leases whose fences are greater than after and whose age is at least olderThan, by
// fence, and whether there are more. semaphore and holder filter the leases, unless they are "".
func (s *State) Leases(
	now time.Duration, semaphore, holder string, olderThan time.Duration, after int64, count int,
) (list []LeaseInfo, more bool, err error) {
	page, err := s.SearchLeases(now, semaphore, holder, olderThan, after, count, math.MaxInt)
	return page.List, page.More, err
}

// LeasePage is the result of SearchLeases.
type LeasePage struct {
	List []LeaseInfo
	// More says that another lease matches.
	More bool
	// StoppedAt is the fence after which the search has to continue, or 0 if it is complete.
	StoppedAt int64
}

// SearchLeases is like Leases, but stops when it has skipped skipMax leases of other holders.
func (s *State) SearchLeases(
	now time.Duration, semaphore, holder string, olderThan time.Duration, after int64, count, skipMax int,
) (page LeasePage, err error) {
	s.Expire(now)
	leases := &s.leases.byFence
	if semaphore != "" {
		sem, _ := s.findOrPreview(semaphore)
		if sem == nil {
			return page, unknownSemaphore(semaphore)
		}
		leases = &sem.holders
	}
	for r := range s.leases.grantedUpTo(s.now-olderThan, leases, after) {
		if holder != "" && r.lease.Holder.Name != holder {
			skipMax--
			if skipMax == 0 {
				page.StoppedAt = r.lease.Fence
				break
			}
			continue
		}
		if len(page.List) >= count {
			page.More = true
			break
		}
		info := r.leaseInfo(s.now)
		if r.state != stateHeld {
			info.Cooling = true
			info.EndsIn = 0
		}
		for i, sem := range r.semaphores {
			if sem.hasAddedLimit() && r.lease.Permits[i].Uncounted {
				info.UncountedAt = append(info.UncountedAt, sem.name)
			}
		}
		page.List = append(page.List, info)
	}
	return page, nil
}

// leaseInfo describes the lease of r as it was at a time.
func (r *request) leaseInfo(now time.Duration) LeaseInfo {
	l := r.lease
	info := LeaseInfo{Lease: *l, Age: now - l.Granted, EndsIn: Never, Disconnected: r.exclusiveKey.disconnected}
	if l.End != Never {
		info.EndsIn = l.End - now
	}
	return info
}

// Held yields the held leases of a semaphore whose fences are less than before, the newest first. It does not call
// Expire. The caller must not change the leases, and must not change the State during the iteration.
func (s *State) Held(semaphore string, before int64) iter.Seq[*Lease] {
	return func(yield func(*Lease) bool) {
		if sem, ok := s.catalog.semaphores.Get(semaphore); ok {
			sem.holders.Descend(before-1, func(_ int64, r *request) bool {
				return r.state != stateHeld || yield(r.lease)
			})
		}
	}
}

// HeldLease returns the lease with an ID, and whether it is held. It does not call Expire.
func (s *State) HeldLease(id string) (Lease, bool) {
	if r := s.requests.byID(id); r != nil && r.state == stateHeld {
		return *r.lease, true
	}
	return Lease{}, false
}

// Find returns the lease with this ID if it is held, or has ended and is still in memory. Otherwise it returns nil.
// Unless semaphore is "", the lease must belong to that semaphore. For a request that waits, Find returns the future
// lease, which has no Fence, and has all semaphores that the request has listed. The caller must not change the result.
func (s *State) Find(now time.Duration, semaphore, id string) *Lease {
	s.Expire(now)
	if r := s.requests.findWaiter(semaphore, id); r != nil {
		return r.askedFor()
	}
	r, err := s.findLease(Ref{ID: s.requests.latestID(id), Semaphore: semaphore})
	if err != nil {
		return nil
	}
	return r.lease
}

// Fence returns a number that no fence so far exceeds, and that all later ones do.
func (s *State) Fence() int64 { return s.leases.fence }
