package why

import (
	"iter"
	"strings"

	"github.com/permitd/permitd/engine"
)

// nesting finds the holders that are themselves waiting. If a job holds db and then waits for gpu, its request for gpu
// is nested in its lease of db. permitd run names such outer leases in the request's NestedIn. For other requests,
// nesting guesses from equal holder names. A caller can forge both, so they count only for leases of the same user.
type nesting struct {
	// held has the semaphores that each holder name holds.
	held map[holding]bool
	// longest has a key for each program with a lease. The value is that program's longest wait, or zero for none.
	longest map[program]wait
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

// holding says that a program has permits of a semaphore.
type holding struct {
	program
	semaphore string
}

func byName(h *engine.Holder) program { return program{user: userOf(h), name: h.Name} }

func byLease(h *engine.Holder, id string) program { return program{user: userOf(h), lease: id} }

// newNesting indexes the leases. Call add for each waiter before calling requestInside.
func newNesting(leases iter.Seq[*engine.LeaseInfo]) *nesting {
	n := &nesting{held: map[holding]bool{}, longest: map[program]wait{}}
	for l := range leases {
		h := &l.Holder
		n.longest[byLease(h, l.ID)] = wait{}
		if h.Name == h.DefaultName() { // All unnamed programs of a machine share this name.
			continue
		}
		n.longest[byName(h)] = wait{}
		for _, p := range l.Permits {
			n.held[holding{byName(h), p.Semaphore}] = true
		}
	}
	return n
}

// add records w as a wait of the programs that it belongs to. If w has no NestedIn, and waits for a semaphore that its
// holder name already holds, it is taken for a second instance of the same job, and ignored.
func (n *nesting) add(w *engine.WaiterInfo) {
	if w.NestedIn != "" {
		for id := range strings.SplitSeq(w.NestedIn, ",") {
			n.addTo(byLease(&w.Holder, id), w)
		}
	} else if !n.held[holding{byName(&w.Holder), w.BlockedAt}] {
		n.addTo(byName(&w.Holder), w)
	}
}

// addTo makes w the longest wait of p, unless p has no lease or has a request that has waited at least as long.
func (n *nesting) addTo(p program, w *engine.WaiterInfo) {
	if known, hasLease := n.longest[p]; hasLease && (known.id == "" || w.Waited > known.waited) {
		n.longest[p] = wait{w.ID, w.Waited}
	}
}

// requestInside returns the id of a waiting request that is nested in l, or "". A match by holder name counts only if
// the wait began after l was granted. An older request runs in parallel with the lease, and is not nested in it.
func (n *nesting) requestInside(l *engine.LeaseInfo) string {
	if w := n.longest[byLease(&l.Holder, l.ID)]; w.id != "" {
		return w.id
	}
	if w := n.longest[byName(&l.Holder)]; w.waited <= l.Age {
		return w.id
	}
	return ""
}
