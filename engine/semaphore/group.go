package semaphore

import (
	"slices"
	"strings"
	"time"
)

// group is of requests that supersede each other, see Acquire.Supersede.
type group struct {
	groupKey
	members queue    // by arrival: those that wait, hold, or have ended within EndedKept
	holders queue    // by fence: leases that are not revoked
	revoked queue    // by their ends
	newest  *request // the last that superseded the others. Any other that is in line is away
}

type groupKey struct{ name, principal, semaphores string }

func (g *group) tookOver() string { return "a newer request of the group " + g.name + " took over" }

// revokedUntil returns when the last revoked lease ends at the latest.
func (g *group) revokedUntil() time.Duration {
	last, _ := g.revoked.Max()
	return last.at
}

// member is r in group.members, and holder is r in group.holders.
func (r *request) member() entry { return entry{at: r.arrival, sequence: r.sequence, r: r} }
func (r *request) holder() entry { return entry{sequence: r.lease.Fence, r: r} }

// join makes r a member of the group with this name, unless that is "".
func (s *State) join(r *request, name string) {
	if name == "" {
		return
	}
	k := groupKey{name, r.lease.Holder.Principal, strings.Join(r.lease.semaphoreNames(), "\x00")}
	if s.groups[k] == nil {
		s.groups[k] = &group{groupKey: k, members: newQueue(), holders: newQueue(), revoked: newQueue()}
	}
	r.group = s.groups[k]
	r.group.members.Set(r.member())
}

func (s *State) part(r *request) {
	if g := r.group; g != nil {
		if g.members.Delete(r.member()); g.members.Len() == 0 {
			delete(s.groups, g.groupKey)
		}
		r.group = nil
	}
}

// supersede ends the older request of r's group that waits; who is away hears it on coming back. It rejects r and returns false if r is
// an older one itself, which comes back. The newer one may have ended since: what it did would be undone.
func (s *State) supersede(r *request) bool {
	g := r.group
	if g == nil {
		return true
	}
	superseded := &Error{Kind: ErrSuperseded.Kind, Detail: g.tookOver()}
	if latest, _ := g.members.Max(); latest.at > r.arrival {
		s.reject(r, superseded)
		return false
	}
	if older := g.newest; older != nil && (older.state == stateQueued || older.state == stateDeferred) {
		s.reject(older, superseded)
	}
	g.newest = r
	return true
}

// supersedeHolders revokes the leases of r's group, and breaks those whose holders would not understand that. It does nothing
// while r has to wait for the end of a pause.
func (s *State) supersedeHolders(r *request) {
	if slices.ContainsFunc(r.semaphores, (*semaphore).closed) {
		return
	}
	for _, e := range r.group.holders.Items() {
		if e.r.revocable && s.format >= 3 {
			s.revoke(e.r, r.group.tookOver())
		} else {
			e.r.reason = r.group.tookOver()
			s.end(e.r, broken)
		}
	}
}

// resumeDeferred lets the newest request of a group compete once the revoked leases have ended.
func (s *State) resumeDeferred(g *group) {
	if r := g.newest; r != nil && r.state == stateDeferred && g.revoked.Len() == 0 {
		s.leave(r)
		s.enter(r, false)
	}
}
