package why

import (
	"iter"
	"strings"

	"github.com/permitd/permitd/engine"
)

// nesting knows which holders are waiting themselves. A request may name the leases that it is nested in, as permitd
// run does. Of other requests, only the holder name can tell. Both are the caller's word, so they count only for the
// leases of its own user.
type nesting struct {
	held map[holding]bool
	// longest has the longest wait inside each lease and each holder name. The zero value means that there is none.
	longest map[program]wait
}

// program is what a lease and a request have in common if the same program made them: the user, and a lease's id or a
// holder name.
type program struct {
	user        user
	lease, name string
}

// user includes the realm, since a token for some semaphores can make tokens with names that others have, too.
type user struct{ name, realm string }

func userOf(h *engine.Holder) user { return user{h.Principal, h.Realm} }

type holding struct {
	program
	semaphore string
}

func byName(h *engine.Holder) program { return program{user: userOf(h), name: h.Name} }

func byLease(h *engine.Holder, id string) program { return program{user: userOf(h), lease: id} }

func newNesting(leases iter.Seq[*engine.LeaseInfo]) *nesting {
	n := &nesting{held: map[holding]bool{}, longest: map[program]wait{}}
	for l := range leases {
		h := &l.Holder
		n.longest[byLease(h, l.ID)] = wait{}
		if h.Name == h.DefaultName() { // all programs of a machine that give no name have this one
			continue
		}
		n.longest[byName(h)] = wait{}
		for _, p := range l.Permits {
			n.held[holding{byName(h), p.Semaphore}] = true
		}
	}
	return n
}

// add takes in a waiter. One that waits for a semaphore which its name already holds is taken for another instance of
// the same job.
func (n *nesting) add(w *engine.WaiterInfo) {
	if w.NestedIn != "" {
		for id := range strings.SplitSeq(w.NestedIn, ",") {
			n.addTo(byLease(&w.Holder, id), w)
		}
	} else if !n.held[holding{byName(&w.Holder), w.BlockedAt}] {
		n.addTo(byName(&w.Holder), w)
	}
}

func (n *nesting) addTo(p program, w *engine.WaiterInfo) {
	if known, holds := n.longest[p]; holds && (known.id == "" || w.Waited > known.since) {
		n.longest[p] = wait{w.ID, w.Waited}
	}
}

// inside returns the id of a request that is nested in a lease; "" if there is none. A nested acquire begins after the
// outer grant: a holder that was granted a lease while it waited does both side by side.
func (n *nesting) inside(l *engine.LeaseInfo) string {
	if w := n.longest[byLease(&l.Holder, l.ID)]; w.id != "" {
		return w.id
	}
	if w := n.longest[byName(&l.Holder)]; w.since <= l.Age {
		return w.id
	}
	return ""
}
