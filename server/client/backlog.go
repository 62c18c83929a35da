package client

import (
	"cmp"
	"slices"
	"time"
)

const (
	// priorityStep is the head start that each point of priority gives in the backlog, as in a server's queue.
	priorityStep = 10 * time.Second
	priorityMax  = 100
)

// backlog has the requests that wait for room in the window. Their callers may have left.
//
// It has a lane for each priority that waits, with the oldest request first. No lane is empty. So only the first
// requests of the lanes are compared, and none in a program that uses no priorities.
//
// Under a lasting load of urgent calls, a heap would bury the ordinary calls whose callers have left, and they would
// fill the memory. Serving the newest request first would starve the first calls of a burst, and break the order of a
// client's calls.
type backlog [][]*Lease

func (b *backlog) count() (n int) {
	for _, lane := range *b {
		n += len(lane)
	}
	return n
}

func (b *backlog) add(l *Lease) {
	for i, lane := range *b {
		if lane[0].priority() == l.priority() {
			(*b)[i] = append(lane, l)
			return
		}
	}
	*b = append(*b, []*Lease{l})
}

// take removes and returns the request whose turn it is. The backlog must not be empty.
func (b *backlog) take() *Lease {
	lanes := *b
	next := slices.MinFunc(lanes, func(x, y []*Lease) int { return cmp.Compare(x[0].turn(), y[0].turn()) })[0]
	i := slices.IndexFunc(lanes, func(lane []*Lease) bool { return lane[0] == next })
	lanes[i][0] = nil
	lanes[i] = lanes[i][1:]
	if len(lanes[i]) == 0 {
		*b = slices.Delete(lanes, i, i+1)
	}
	return next
}

// priority bounds the number of lanes. The server refuses a priority that is out of range.
func (l *Lease) priority() int { return min(max(l.request.Priority, -priorityMax), priorityMax) }

// turn orders the backlog. A request whose caller has left goes first, or such requests would pile up behind urgent
// ones.
func (l *Lease) turn() time.Duration {
	if l.withdrawn() {
		return -never
	}
	return l.began - time.Duration(l.priority())*priorityStep
}
