package server

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/permitd/permitd/server/internal/api"
)

// This file sends clients to other replicas: when the server stops, and when it is cut off from its cluster.

const (
	// drainAnswerTimeout is how long a shutdown waits for the leader's answer to an acquire that is not queued.
	drainAnswerTimeout = time.Second
	// drainLinger is how long a shutdown waits for requests and answers that are still in transit.
	drainLinger          = 100 * time.Millisecond
	drainPoll            = 5 * time.Millisecond
	leaseLogFlushTimeout = 500 * time.Millisecond
)

const (
	// A client that is sent away is told a random delay between reconnectMin and reconnectMax, so that not all clients
	// come back at once. Each client widens the range by reconnectPerClient, so 1,000 spread over about 250 ms.
	reconnectMin       = 10 * time.Millisecond
	reconnectPerClient = 250 * time.Microsecond
	reconnectMax       = 2500 * time.Millisecond

	// lingerWhileDraining replaces lingerTime during a shutdown.
	lingerWhileDraining = 100 * time.Millisecond

	// cutOffCheckEvery is how often a replica checks whether it has lost contact with the leader.
	cutOffCheckEvery = 200 * time.Millisecond
	// shedEvery is how often a replica that stays cut off closes its lease channels. If all replicas are cut off, this
	// keeps clients from racing from one to the next.
	shedEvery = 2 * time.Second
)

// Shutdown stops the server and the engine. Clients that wait are told to ask again, and keep their place in the queue.
// Leases live on for their TTL. Shutdown waits until all requests have ended, and closes the remaining connections when
// ctx ends. Meanwhile /readyz answers 503 and /healthz 200. A leader then hands over to another replica, which takes at
// most about 3 s, even if the nodes do not answer.
func (s *Server) Shutdown(ctx context.Context) error {
	unregister := context.AfterFunc(ctx, s.stop)
	defer unregister()
	s.engine.Drain()
	s.startDraining()
	s.channels.drainChannels(ctx)
	err := s.drainRequests(ctx)
	close(s.drained)
	s.engine.Close() // A leader hands over here. Until now it has served the clients of other replicas.
	s.stop()
	s.work.Wait()
	s.cluster.Close()
	flushing, cancel := context.WithTimeout(context.Background(), leaseLogFlushTimeout)
	defer cancel()
	s.leaseLog.Close(flushing)
	if s.cfg.Policies != nil {
		err = errors.Join(err, s.cfg.Policies.Close())
	}
	return err
}

func (s *Server) isDraining() bool { return s.draining.Err() != nil }

// drainChannels asks all lease channels to reconnect, and waits until they and their watches have ended. When ctx ends
// first, it cuts the connections and returns. Call it after Config.Draining has ended.
func (cs *channels) drainChannels(ctx context.Context) {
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
		cs.topics.Wait()
	}()
	select {
	case <-done:
	case <-ctx.Done():
		for _, c := range cs.all() {
			_ = c.conn.Close()
		}
	}
}

// newDraining returns the message that tells a client when to reconnect. clients is how many are sent away together.
func newDraining(clients int) api.DrainingMessage {
	spread := min(reconnectMin+time.Duration(clients)*reconnectPerClient, reconnectMax-reconnectMin)
	return api.DrainingMessage{Type: api.TypeDraining, ReconnectAfterMS: (reconnectMin + rand.N(spread)).Milliseconds()}
}

// lingerTime is how long a client has to read why its channel was closed. It is shorter during a shutdown, because a
// client that waits for the server to hang up would delay the handover.
func (cs *channels) lingerTime() time.Duration {
	if cs.draining.Err() != nil {
		return lingerWhileDraining
	}
	return lingerTime
}

// drainRequests closes the listener when the requests from before Shutdown have ended, and the connections when all
// requests have ended. If ctx ends first, it closes them anyway, and returns the error of ctx.
func (s *Server) drainRequests(ctx context.Context) error {
	for s.inFlight.Load() > 0 && ctx.Err() == nil {
		time.Sleep(drainPoll)
	}
	// http.Server.Shutdown drops the requests that are just arriving, and their senders cannot tell whether they were
	// applied. A refused connection leaves no such doubt, so its request can go to another replica. That is why the
	// listener closes first, and each open connection may bring one more request. A leader without followers skips
	// that wait, which would only lengthen its outage.
	leadsAlone := s.engine.ConnectedReplicas() == 1
	if !leadsAlone && ctx.Err() == nil {
		s.stopListening()
		time.Sleep(drainLinger)
	}
	// http.Server.Shutdown would wait 5 s for a connection that has sent nothing. So call it with a short timeout,
	// until it succeeds or no request is under way both before and after the call.
	for ctx.Err() == nil {
		idle := s.inFlight.Load()+s.inFlightLate.Load() == 0
		lingering, cancel := context.WithTimeout(ctx, drainLinger)
		err := s.http.Shutdown(lingering)
		cancel()
		if err == nil || (idle && s.inFlightLate.Load() == 0) {
			break
		}
	}
	return errors.Join(ctx.Err(), s.http.Close())
}

// shedWhileCutOff closes the lease channels while this replica has no contact with a leader, so that their clients try
// another replica. It runs until ctx ends.
func (cs *channels) shedWhileCutOff(ctx context.Context) {
	for pause := cutOffCheckEvery; ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		pause = cutOffCheckEvery
		if cs.engine.CutOff() {
			pause = shedEvery
			for _, c := range cs.all() {
				c.close(closeRestart)
			}
		}
	}
}
