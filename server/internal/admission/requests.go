package admission

import (
	"sync"
	"time"
)

// Inflight counts each user's requests for permits that are under way.
type Inflight struct {
	// mu guards the map below.
	mu     sync.Mutex
	byUser map[string]int
}

// Enter counts a request, or fails if user has limit requests already. If it succeeds, call Leave afterwards.
func (c *Inflight) Enter(user string, limit int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byUser[user] >= limit {
		return tooManyRequests("%s has %d requests in flight already", user, limit)
	}
	if c.byUser == nil {
		c.byUser = map[string]int{}
	}
	c.byUser[user]++
	return nil
}

// Leave ends a request that Enter counted.
func (c *Inflight) Leave(user string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byUser[user]--
	if c.byUser[user] == 0 {
		delete(c.byUser, user)
	}
}

// ListingsMax is how many requests for lists are served for one user at a time. Each list occupies the leader's loop,
// and can take megabytes.
const ListingsMax = 2

// Listings queues a user's requests for lists beyond ListingsMax. The limit of connections bounds the queue.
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

// Wait blocks until user gets one of the ListingsMax turns, which lasts until the first call of end. Meanwhile it calls
// clientGone every second, and gives up if that returns true.
func (l *Listings) Wait(user string, clientGone func() bool) (end func(), ok bool) {
	q := l.count(user, 1)
	for {
		select {
		case q.running <- struct{}{}:
			return sync.OnceFunc(func() {
				<-q.running
				l.count(user, -1)
			}), true
		case <-time.After(time.Second):
			if clientGone() {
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
