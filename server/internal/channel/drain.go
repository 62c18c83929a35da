package channel

import (
	"context"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/permitd/permitd/server/internal/api"
)

// This file sends clients to other servers: when this server stops, and when it is cut off from its cluster.

const (
	// A client that is sent away is told a random delay between reconnectMin and reconnectMax, so that not all clients
	// come back at once. Each client widens the range by reconnectPerClient, so 1,000 spread over about 250 ms.
	reconnectMin       = 10 * time.Millisecond
	reconnectPerClient = 250 * time.Microsecond
	reconnectMax       = 2500 * time.Millisecond

	// lingerWhileDraining replaces lingerTime during a shutdown.
	lingerWhileDraining = 100 * time.Millisecond

	// cutOffCheckEvery is how often a server checks whether it has lost contact with the leader.
	cutOffCheckEvery = 200 * time.Millisecond
	// shedEvery is how often a server that stays cut off closes its lease channels. If all servers are cut off, this
	// keeps clients from racing from one to the next.
	shedEvery = 2 * time.Second
)

// Drain asks all lease channels to reconnect, and waits until they and their watches have ended. When ctx ends
// first, it cuts the connections and returns. Call it after Config.Draining has ended.
func (hub *Hub) Drain(ctx context.Context) {
	hub.mu.Lock()
	hub.closed = true
	hub.mu.Unlock()
	all := hub.all()
	for _, c := range all {
		c.mu.Lock()
		c.sendLocked(NewDraining(len(all)))
		c.closeLocked(closeRestart)
		c.mu.Unlock()
		if ctx.Err() == nil {
			// Otherwise thousands of goroutines become runnable at once, and every grant waits behind them.
			runtime.Gosched()
		}
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		hub.work.Wait()
		hub.topics.Wait()
	}()
	select {
	case <-done:
	case <-ctx.Done():
		for _, c := range hub.all() {
			_ = c.conn.Close()
		}
	}
}

// NewDraining returns the message that tells a client when to reconnect. clients is how many are sent away together.
func NewDraining(clients int) api.DrainingMessage {
	spread := min(reconnectMin+time.Duration(clients)*reconnectPerClient, reconnectMax-reconnectMin)
	return api.DrainingMessage{Type: api.TypeDraining, ReconnectAfterMS: (reconnectMin + rand.N(spread)).Milliseconds()}
}

// lingerTime is how long a client has to read why its channel was closed. It is shorter during a shutdown, because a
// client that waits for the server to hang up would delay the handover.
func (hub *Hub) lingerTime() time.Duration {
	if hub.draining.Err() != nil {
		return lingerWhileDraining
	}
	return lingerTime
}

// ShedWhileCutOff closes the lease channels while this server has no contact with a leader, so that their clients try
// another server. It runs until ctx ends.
func (hub *Hub) ShedWhileCutOff(ctx context.Context) {
	for pause := cutOffCheckEvery; ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		pause = cutOffCheckEvery
		if hub.engine.CutOff() {
			pause = shedEvery
			for _, c := range hub.all() {
				c.close(closeRestart)
			}
		}
	}
}

// stoppedForGood reports whether this server will never have a leader again, as after its data has moved away.
func (hub *Hub) stoppedForGood() bool {
	select {
	case <-hub.engine.Failed():
		return true
	default:
		return false
	}
}
