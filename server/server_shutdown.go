package server

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"time"
)

// This file sends clients to other replicas: when the server stops, and when it is cut off from its cluster.

const (
	reconnectMin = 10 * time.Millisecond
	// reconnectPerClient is how much each client widens the spread of the hints, so that not all come back at once.
	reconnectPerClient = 250 * time.Microsecond
	reconnectMax       = 2500 * time.Millisecond

	// drainAnswerTimeout is how long the leader may take to answer a request that is not in a queue.
	drainAnswerTimeout = time.Second
	// drainLinger gives the last bytes time to reach a client.
	drainLinger          = 100 * time.Millisecond
	drainPoll            = 5 * time.Millisecond
	leaseLogFlushTimeout = 500 * time.Millisecond
	cutOffEvery          = 200 * time.Millisecond
	// shedEvery is the pace at which clients go from one replica to the next, if the nodes are down for all.
	shedEvery = 2 * time.Second
)

// Shutdown stops the server and the engine. Clients that wait are told to ask again, and keep their place in line.
// Leases live on for their TTL. Shutdown waits until all requests have ended, and closes the remaining connections when
// ctx ends. Meanwhile /readyz answers 503 and /healthz 200. The handover that follows takes at most about 3 s, if the
// nodes do not answer.
func (s *Server) Shutdown(ctx context.Context) error {
	defer context.AfterFunc(ctx, s.stop)()
	s.engine.Drain()
	close(s.draining)
	s.drainChannels(ctx)
	err := s.drainRequests(ctx)
	s.engine.Close() // hands over; until then the clients of other replicas are served
	s.stop()
	s.work.Wait()
	s.proxies.close()
	flushing, cancel := context.WithTimeout(context.Background(), leaseLogFlushTimeout)
	defer cancel()
	s.leaseLog.Close(flushing)
	if s.cfg.Policies != nil {
		err = errors.Join(err, s.cfg.Policies.Close())
	}
	return err
}

func (s *Server) isDraining() bool {
	select {
	case <-s.draining:
		return true
	default:
		return false
	}
}

// drainChannels asks all lease channels to reconnect, and waits until they have ended. When ctx ends first, it cuts the
// connections and returns.
func (s *Server) drainChannels(ctx context.Context) {
	cs := &s.channels
	cs.mu.Lock()
	cs.closed = true
	cs.mu.Unlock()
	all := cs.all()
	for _, c := range all {
		c.mu.Lock()
		c.sendLocked(newDraining(len(all)))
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
		cs.work.Wait()
	}()
	select {
	case <-done:
	case <-ctx.Done():
		for _, c := range cs.all() {
			_ = c.conn.Close()
		}
	}
}

// newDraining is the message for one of so many clients.
func newDraining(clients int) drainingMessage {
	spread := min(reconnectMin+time.Duration(clients)*reconnectPerClient, reconnectMax-reconnectMin)
	return drainingMessage{Type: typeDraining, ReconnectAfterMS: (reconnectMin + rand.N(spread)).Milliseconds()}
}

// lingerTime is how long a client has to read why its channel was closed. It is shorter during a shutdown, because a
// client that waits for the server to hang up would delay the handover.
func (s *Server) lingerTime() time.Duration {
	if s.isDraining() {
		return drainLinger
	}
	return lingerTime
}

// drainRequests closes the listener when the requests from before Shutdown have ended, and the connections when all
// have. The error is that of ctx.
func (s *Server) drainRequests(ctx context.Context) error {
	for s.busy.Load() > 0 && ctx.Err() == nil {
		time.Sleep(drainPoll)
	}
	for ctx.Err() == nil {
		idle := s.busy.Load()+s.busyLate.Load() == 0
		lingering, cancel := context.WithTimeout(ctx, drainLinger)
		err := s.http.Shutdown(lingering) // it would wait 5 s for a connection that has sent nothing
		cancel()
		if err == nil || (idle && s.busyLate.Load() == 0) {
			break
		}
	}
	return errors.Join(ctx.Err(), s.http.Close())
}

// shedWhileCutOff closes the lease channels while another replica is more likely to serve them.
func (s *Server) shedWhileCutOff() {
	for pause := cutOffEvery; ; {
		select {
		case <-time.After(pause):
		case <-s.ctx.Done():
			return
		}
		pause = cutOffEvery
		if s.engine.CutOff() {
			pause = shedEvery
			for _, c := range s.channels.all() {
				c.close(closeRestart)
			}
		}
	}
}
