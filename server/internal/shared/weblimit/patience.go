package weblimit

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// This file asks permitd about an HTTP request, and gives up if permitd stays silent or unavailable.

const (
	// DefaultUnavailableAfter is the default of Patience.UnavailableAfter.
	DefaultUnavailableAfter = 5 * time.Second
	// retryEvery is the pause between the attempts of a request that waits only for permitd to come back.
	retryEvery = 100 * time.Millisecond
	// silenceSteps is the number of steps in which a silence is counted.
	silenceSteps = 8
)

// Patience says how long a request tries to reach permitd.
type Patience struct {
	// UnavailableAfter is how long permitd may be silent or unavailable. Time in its queue does not count.
	UnavailableAfter time.Duration
	// Retries makes a request go on trying when its Wait is over. The client's own retries stop then, which with NoWait
	// is immediately.
	Retries bool
}

// Ask calls send, which makes one acquire or consume with ctx. When the patience is over, Ask ends ctx by calling
// cancel with client.ErrUnavailable. That can happen just as a grant comes, so check the context of a lease.
func (p Patience) Ask(
	ctx context.Context, cancel context.CancelCauseFunc, request client.Request, send func(client.Request) error,
) error {
	s := &silence{limit: p.UnavailableAfter, cancel: cancel}
	s.start()
	defer s.stop()
	report := request.Waiting
	request.Waiting = func(w client.Waiting) {
		if report != nil {
			report(w)
		}
		_, answered := errors.AsType[*client.Problem](w.Err)
		if w.Err == nil || (answered && !client.IsUnavailable(w.Err)) {
			s.stop()
		} else {
			s.start()
		}
	}
	waitEnd := time.Now().Add(request.Wait)
	for {
		err := send(request)
		if !p.Retries || !client.IsUnavailable(err) || time.Now().Before(waitEnd) {
			return err
		}
		request.Waiting(client.Waiting{Err: err})
		request.Wait = client.NoWait
		select {
		case <-ctx.Done():
			return err
		case <-time.After(retryEvery):
		}
	}
}

// silence ends a request to which permitd says nothing. It adds up several steps, and is no single timeout. Say the
// process is paused for 10 s, by a hypervisor or a container's quota, while the answer lies unread in the socket. A
// timeout would then report an outage, and failing open would lift the limit.
type silence struct {
	limit  time.Duration
	cancel context.CancelCauseFunc

	mu    sync.Mutex
	timer *time.Timer
	// stepsLeft is 0 while permitd answers.
	stepsLeft int
}

// start begins to count, unless the count is running.
func (s *silence) start() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stepsLeft == 0 {
		s.stepsLeft = silenceSteps
		s.timer = time.AfterFunc(s.limit/silenceSteps, s.step)
	}
}

func (s *silence) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stepsLeft = 0
	s.timer.Stop()
}

func (s *silence) step() {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.stepsLeft == 1:
		s.cancel(client.ErrUnavailable)
	case s.stepsLeft > 1:
		s.stepsLeft--
		s.timer.Reset(s.limit / silenceSteps)
	}
}
