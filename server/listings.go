package server

import (
	"bytes"
	"io"
	"net/http"
	"sync"
	"time"
)

// listingsMax is how many lists are made for one user at a time. Each takes a turn of the leader's loop, and up to megabytes.
const listingsMax = 2

// listings has a user's further requests for lists wait. The limit of connections bounds how many do.
type listings struct {
	mu     sync.Mutex // guards byUser and the counts in it
	byUser map[string]*listingQueue
}

type listingQueue struct {
	running  chan struct{}
	requests int // running or waiting
}

// limit runs h in its user's turn. The turn ends when the response begins, since the client may read it slowly.
func (l *listings) limit(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request, who *principal) error {
		body, err := readBody(w, r, bodyMax) // before the turn, since the client may send it slowly
		if err != nil {
			return err
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		q := l.count(who.Name, 1)
		if !q.wait(w, r) {
			l.count(who.Name, -1)
			return errClientLeft
		}
		endTurn := sync.OnceFunc(func() {
			<-q.running
			l.count(who.Name, -1)
		})
		defer endTurn()
		w.(*answer).onWrite = endTurn
		return h(w, r, who)
	}
}

// wait takes a turn, or returns false if the client leaves before it gets one.
func (q *listingQueue) wait(w http.ResponseWriter, r *http.Request) bool {
	for {
		select {
		case q.running <- struct{}{}:
			return true
		case <-time.After(lookEvery):
			if gone(r, interim(w)) {
				return false
			}
		}
	}
}

// count adds n to a user's requests, and returns the user's queue.
func (l *listings) count(user string, n int) *listingQueue {
	l.mu.Lock()
	defer l.mu.Unlock()
	q := l.byUser[user]
	if q == nil {
		q = &listingQueue{running: make(chan struct{}, listingsMax)}
		l.byUser[user] = q
	}
	if q.requests += n; q.requests == 0 {
		delete(l.byUser, user)
	}
	return q
}
