package conformance

// The clock of a paused VM stands still. To a client in that VM, the leader's clock seems to jump ahead.

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/server/client"
)

// jumpingServer grants every request. Its clock jumps ahead just before it grants the semaphore "jump".
type jumpingServer struct {
	// jump is how far the clock jumps, and wait is how long the request for "jump" is queued.
	jump, wait time.Duration
	// gpuValidity is the validity in each renewal of "gpu". If it is 0, nothing is renewed.
	gpuValidity time.Duration

	began time.Time
	// aheadMS is the sum of all jumps.
	aheadMS atomic.Int64
	// pongs counts the pongs since the jump.
	pongs atomic.Int64
}

func (s *jumpingServer) start(t *testing.T) (url string) {
	s.began = time.Now()
	return scriptedServer(t, func(p *peer) { s.serve(p.requests(), p.send) })
}

func (s *jumpingServer) serve(requests <-chan message, send func(message)) {
	send(welcome())
	var waiter message
	var waitOver <-chan time.Time
	for {
		select {
		case m, open := <-requests:
			switch {
			case !open:
				return
			case m["semaphore"] == "jump":
				waiter = m
				waitOver = time.After(s.wait)
				send(message{"type": "waiting", "ref": m["ref"], "ahead": 0, "ahead_total": 0})
			default:
				send(s.answer(m))
			}
		case <-waitOver:
			s.aheadMS.Add(s.jump.Milliseconds())
			send(s.answer(waiter))
		case <-time.After(100 * time.Millisecond):
			if validity := s.gpuValidity.Milliseconds(); validity > 0 {
				send(message{"type": "renewed", "id": "gpu", "clock_ms": s.clockMS(), "validity_ms": validity})
			}
		}
	}
}

func (s *jumpingServer) clockMS() int64 {
	return 1000 + s.aheadMS.Load() + time.Since(s.began).Milliseconds()
}

func (s *jumpingServer) answer(m message) message {
	clock := s.clockMS()
	switch m["type"] {
	case "ping":
		if s.aheadMS.Load() > 0 {
			time.Sleep(500 * time.Millisecond) // The client gets time to act on the grant alone.
			s.pongs.Add(1)
		}
		return message{"type": "pong", "ref": m["ref"], "clock_ms": clock}
	case "acquire":
		return message{
			"type": "granted", "ref": m["ref"], "id": m["semaphore"], "lease": "a.b", "fence": 1, "holder": "anna",
			"ttl_ms": 600_000, "validity_ms": 500_000, "clock_ms": clock,
			"permits": []message{{"semaphore": m["semaphore"], "requested": 1, "weight": 1, "slots": []int{0}}},
		}
	}
	return message{"type": "released", "ref": m["ref"]}
}

func learnOfPauseFromPong(t *testing.T, a *actor) {
	s := &jumpingServer{}
	a.connect("anna", s.start(t), "")
	holder := a.acquire("anna", "gpu", client.Request{})
	holder.expect("granted")

	s.aheadMS.Add(time.Hour.Milliseconds())

	holder.isLostAs("expired")
}

// The grant corrects the offset, so the pong itself shows nothing wrong. The client must remember why it has pinged.
func learnOfPauseFromGrant(t *testing.T, a *actor) {
	s := &jumpingServer{jump: time.Hour}
	a.connect("anna", s.start(t), "")
	holder := a.acquire("anna", "gpu", client.Request{})
	holder.expect("granted")

	second := a.acquire("anna", "jump", client.Request{})
	second.expect("granted")
	second.release()

	if s.pongs.Load() == 0 {
		t.Error("got no ping between the grant and its release, want one")
	}
	holder.isLostAs("expired")
}

// The grant measures the offset too large by its wait, which is longer than the holder's validity.
func keepLeaseAtLateGrant(t *testing.T, a *actor) {
	s := &jumpingServer{jump: time.Second, wait: 7 * time.Second, gpuValidity: 7 * time.Second}
	a.connect("anna", s.start(t), "")
	holder := a.acquire("anna", "gpu", client.Request{})
	holder.expect("granted")

	second := a.acquire("anna", "jump", client.Request{})
	second.expect("granted")
	second.release()

	holder.release()
}
