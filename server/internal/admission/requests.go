package admission

import (
	"sync"
	"time"
)

// Inflight counts the requests for permits that are under way, by the name of who asks.
type Inflight struct {
	// mu guards the map below.
	mu sync.Mutex
	of map[string]int
}

// Enter counts a request, unless its principal has so many already. Call Leave afterwards.
func (c *Inflight) Enter(name string, most int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.of[name] >= most {
		return tooManyRequests("%s has %d requests in flight already", name, most)
	}
	if c.of == nil {
		c.of = map[string]int{}
	}
	c.of[name]++
	return nil
}

// Leave ends a request that Enter counted.
func (c *Inflight) Leave(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.of[name]--
	if c.of[name] == 0 {
		delete(c.of, name)
	}
}

// ListingsMax is how many lists are made for one user at a time. Each takes a turn of the leader's loop, and up to
// megabytes.
const ListingsMax = 2

// Listings has a user's further requests for lists wait. The limit of connections bounds how many do.
type Listings struct {
	// mu guards byUser and the counts in it.
	mu     sync.Mutex
	byUser map[string]*listingQueue
}

type listingQueue struct {
	running chan struct{}
	// requests counts the listings that run or wait.
	requests int
}

// Wait takes a turn for a user, which lasts until the first call of end. It asks gone every second, and gives up if
// that returns true.
func (l *Listings) Wait(user string, Gone func() bool) (end func(), ok bool) {
	q := l.count(user, 1)
	for {
		select {
		case q.running <- struct{}{}:
			return sync.OnceFunc(func() {
				<-q.running
				l.count(user, -1)
			}), true
		case <-time.After(time.Second):
			if Gone() {
				l.count(user, -1)
				return nil, false
			}
		}
	}
}

// Users returns how many users have a turn or wait for one.
func (l *Listings) Users() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.byUser)
}

// count adds n to a user's requests, and returns the user's queue.
func (l *Listings) count(user string, n int) *listingQueue {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byUser == nil {
		l.byUser = map[string]*listingQueue{}
	}
	q := l.byUser[user]
	if q == nil {
		q = &listingQueue{running: make(chan struct{}, ListingsMax)}
		l.byUser[user] = q
	}
	q.requests += n
	if q.requests == 0 {
		delete(l.byUser, user)
	}
	return q
}
