package why

import (
	"strings"

	"github.com/permitd/permitd/engine"
)

// nesting finds the holders that are themselves waiting. If a job holds db and then waits for gpu, its request for gpu
// is nested in its lease of db. permitd run names such outer leases in the request's NestedIn. For other requests,
// nesting guesses from equal holder names. A caller can forge both, so they count only for leases of the same user.
//
// The guess misses programs that pass no holder name. A job's id could not replace NestedIn, because two parallel runs
// in one job do not wait for each other.
type nesting struct {
	// waits has all waiting requests that the asker sees.
	waits []programWait
	// holders has the programs that hold a semaphore, by their holder names. A semaphore is read when it is needed.
	holders map[string]map[program]bool
}

// programWait is a waiting request, with what tells whether it is nested in a lease.
type programWait struct {
	wait
	user                      user
	name, nestedIn, blockedAt string
}

// program identifies the maker of a lease or a request: by its user, and by either a lease's id or a holder name.
type program struct {
	user        user
	lease, name string
}

// user identifies a user. A token that is limited to some semaphores can issue tokens with any name, so a name is
// unique only within its realm, which is that issuer.
type user struct{ name, realm string }

func userOf(h *engine.Holder) user { return user{h.Principal, h.Realm} }

func byName(h *engine.Holder) program { return program{user: userOf(h), name: h.Name} }

func byLease(h *engine.Holder, id string) program { return program{user: userOf(h), lease: id} }

// hasOwnName is false for the name that all unnamed programs of a machine share.
func hasOwnName(h *engine.Holder) bool { return h.Name != h.DefaultName() }

func (n *nesting) add(w *engine.WaiterInfo) {
	n.waits = append(n.waits, programWait{wait{w.ID, w.Waited}, userOf(&w.Holder), w.Holder.Name, w.NestedIn, w.BlockedAt})
}

// requestsInside returns the id of a waiting request that is nested in each of the leases, by the lease's id. A match
// by holder name counts only if the wait began after the lease was granted. An older request runs in parallel with the
// lease, and is not nested in it.
func (r *reader) requestsInside(leases []*engine.LeaseInfo) map[string]string {
	longest := r.longestWaits(leases)
	inside := map[string]string{}
	for _, l := range leases {
		if w := longest[byLease(&l.Holder, l.ID)]; w.id != "" {
			inside[l.ID] = w.id
		} else if w := longest[byName(&l.Holder)]; w.waited <= l.Age {
			inside[l.ID] = w.id
		}
	}
	return inside
}

// longestWaits returns the longest wait of each program that has one of the leases, or zero if it does not wait. If a
// request has no NestedIn, and waits for a semaphore that its holder name already holds, it is taken for a second
// instance of the same job, and ignored.
func (r *reader) longestWaits(leases []*engine.LeaseInfo) map[program]wait {
	if r.nesting == nil {
		r.scan(func(*engine.WaiterInfo) {})
	}
	longest := map[program]wait{}
	for _, l := range leases {
		longest[byLease(&l.Holder, l.ID)] = wait{}
		if hasOwnName(&l.Holder) {
			longest[byName(&l.Holder)] = wait{}
		}
	}
	isLongest := func(p program, w wait) bool {
		known, hasLease := longest[p]
		return hasLease && (known.id == "" || w.waited > known.waited)
	}
	for _, w := range r.nesting.waits {
		if w.nestedIn == "" {
			if p := (program{user: w.user, name: w.name}); isLongest(p, w.wait) && !r.holds(p, w.blockedAt) {
				longest[p] = w.wait
			}
			continue
		}
		for id := range strings.SplitSeq(w.nestedIn, ",") {
			if p := (program{user: w.user, lease: id}); isLongest(p, w.wait) {
				longest[p] = w.wait
			}
		}
	}
	return longest
}

// holds reports whether the program with a holder name has a lease of a semaphore.
func (r *reader) holds(p program, semaphore string) bool {
	holders, isRead := r.nesting.holders[semaphore]
	if !isRead {
		holders = map[program]bool{}
		for l := range r.leases(semaphore) {
			if hasOwnName(&l.Holder) {
				holders[byName(&l.Holder)] = true
			}
		}
		r.nesting.holders[semaphore] = holders
	}
	return holders[p]
}
