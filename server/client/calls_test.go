package client_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/testio"
)

func (w *world) declare(name string, d client.Definition) {
	w.t.Helper()
	w.must(w.operator.Put(w.t.Context(), name, d, 0))
}

func (w *world) status(name string) client.Status {
	w.t.Helper()
	s, err := w.operator.Semaphore(w.t.Context(), name)
	w.must(s, err)
	return s.Status
}

// connected returns a client whose lease channel is open to the first of its servers.
func (w *world) connected(name, servers string) *client.Client {
	c := w.client(name, servers, nil)
	w.must(nil, acquire(w.t, c, "warm-up", client.Request{Limit: 1}).Release())
	return c
}

func (w *world) timesOut(c *client.Client, name string, r client.Request) {
	if _, err := c.Acquire(w.t.Context(), name, r); !errors.Is(err, client.ErrUnavailable) {
		w.t.Errorf("the call should time out: %v", err)
	}
}

func TestAHolderThatReachesOnlyAnIsolatedServerStopsBeforeTheNextBegins(t *testing.T) {
	inWorld(t, func(w *world) {
		first := acquire(w.t, w.client("anna", "a,b", nil), "db", client.Request{Limit: 1, TTL: time.Hour})
		w.isolate("b", 11*time.Minute)
		w.reset("anna")
		time.Sleep(2 * latency) // the server sees the connection break
		w.separate("anna", 11*time.Minute, "a")
		acquire(w.t, w.client("ben", "a", nil), "db", client.Request{})
		if first.Context().Err() == nil {
			w.t.Errorf("two holders after %v", time.Since(w.began))
		}
	})
}

func TestCallsThatTimeOutAtAServerThatIsFrozenForAMinuteLeaveNothingTaken(t *testing.T) {
	inWorld(t, func(w *world) {
		w.declare("db", client.Definition{Limit: 100})
		anna := w.connected("anna", "b")
		w.separate("b", time.Minute, "anna")
		time.AfterFunc(time.Minute, func() { w.cut("b", "a", 2500*time.Millisecond) }) // it takes a while to reach the leader again
		var calls sync.WaitGroup
		for i := range time.Duration(50) {
			calls.Go(func() { w.timesOut(anna, "db", client.Request{Timeout: (i + 1) * 100 * time.Millisecond}) })
		}
		calls.Wait()
		time.Sleep(3 * time.Minute)
		if s := w.status("db"); s.InUse > 0 {
			w.t.Errorf("%d permits are taken by nobody", s.InUse)
		}
	})
}

func TestCallsThatTimeOutAtAFrozenServerLeaveNoPermitCooling(t *testing.T) {
	inWorld(t, func(w *world) {
		w.declare("db", client.Definition{Limit: 5, MinHold: "1m"})
		anna := w.connected("anna", "b")
		w.separate("b", 10*time.Second, "anna")
		var calls sync.WaitGroup
		for range 5 {
			calls.Go(func() { w.timesOut(anna, "db", client.Request{Timeout: time.Second}) })
		}
		time.Sleep(15 * time.Second)
		calls.Wait()
		if s := w.status("db"); s.Available != 5 {
			w.t.Errorf("got the status %+v, want 5 permits available", s)
		}
	})
}

func TestADeployThatGaveUpDoesNotKillTheNewerOne(t *testing.T) {
	for _, servers := range []string{"b,a", "b"} {
		t.Run(servers, func(t *testing.T) {
			inWorld(t, func(w *world) {
				deploy := client.Request{Limit: 1, Supersede: "main", SupersedeHolders: true}
				older, anna := deploy, w.connected("anna", servers)
				older.Timeout = time.Second
				w.stall("anna", "b", 5*time.Second)
				w.timesOut(anna, "deploy", older)
				time.Sleep(time.Second)
				newer := acquire(w.t, w.client("ben", "a", nil), "deploy", deploy)
				time.Sleep(20 * time.Second)
				w.must(nil, context.Cause(newer.Context()))
			})
		})
	}
}

func TestATryOutlastsARollingRestart(t *testing.T) {
	for name, faults := range map[string]func(w *world){
		"the first is back when the second fails": func(w *world) {
			w.stop("b")
			w.separate("anna", time.Minute, "c")
			time.AfterFunc(time.Second, func() { w.start("b") })
		},
		"the first is slow and the second is down": func(w *world) {
			w.separate("anna", 6*time.Second, "b")
			w.stop("c")
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				faults(w)
				acquire(w.t, w.client("anna", "b,c", nil), "db", client.Request{Limit: 1, Wait: client.NoWait})
			})
		})
	}
}

func TestATryFailsAsSoonAsEveryServerHas(t *testing.T) {
	for frozen, within := range map[string]time.Duration{"": 0, "c": 6 * time.Second, "b": 8500 * time.Millisecond, "bc": 15200 * time.Millisecond} {
		inWorld(t, func(w *world) {
			for _, server := range []string{"b", "c"} {
				if strings.Contains(frozen, server) {
					w.separate("anna", time.Minute, server)
				} else {
					w.kill(server)
				}
			}
			began := time.Now()
			w.timesOut(w.client("anna", "b,c", nil), "db", client.Request{Wait: client.NoWait})
			if time.Since(began) > within {
				w.t.Errorf("with %q frozen and the rest down, it took %v", frozen, time.Since(began))
			}
		})
	}
}

func TestALateAttemptDoesNotTakeALeaseFromItsHolder(t *testing.T) {
	inWorld(t, func(w *world) {
		anna := w.connected("anna", "b,a")
		w.stall("anna", "b", 10*time.Second)
		l := acquire(w.t, anna, "db", client.Request{Limit: 1, Key: "nightly"})
		time.Sleep(20 * time.Second)
		w.must(nil, context.Cause(l.Context()))
	})
}

func TestALateAttemptOverRESTDoesNotSupersedeTheOneThatWaits(t *testing.T) {
	for name, fault := range map[string]func(w *world) *client.Client{
		"a stall": func(w *world) *client.Client {
			time.AfterFunc(2*latency-time.Microsecond, func() { w.cut("anna", "b", 5*time.Second) }) // after the health check
			return w.client("anna", "b,a", nil)
		},
		"a balancer that sends it twice": func(w *world) *client.Client {
			var once sync.Once
			return w.client("anna", "b", w.repeating(func() (delay, timeout time.Duration) {
				once.Do(func() { delay, timeout = 5*time.Second, time.Second })
				return delay, timeout
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				holder := acquire(w.t, w.operator, "db", client.Request{Limit: 1})
				time.AfterFunc(20*time.Second, func() { _ = holder.Release() })
				w.must(fault(w).Grant(w.t.Context(), "db", client.Request{Key: "nightly", Wait: time.Minute}))
			})
		})
	}
}

// repeating is a load balancer that sends a copy of a POST after a delay, and gives that copy up after a timeout. With a
// timeout of 0 it sends no copy.
func (w *world) repeating(choose func() (delay, timeout time.Duration)) func(http.RoundTripper) http.RoundTripper {
	return func(next http.RoundTripper) http.RoundTripper {
		return testio.RoundTripperFunc(func(r *http.Request) (*http.Response, error) {
			delay, timeout := choose()
			if r.Method == http.MethodPost && timeout > 0 {
				ctx, cancel := context.WithTimeout(w.t.Context(), delay+timeout)
				second := r.Clone(ctx)
				second.Body, _ = r.GetBody() // never fails for bytes
				time.AfterFunc(delay, func() {
					defer cancel()
					if response, err := next.RoundTrip(second); err == nil {
						_ = response.Body.Close()
					}
				})
			}
			return next.RoundTrip(r)
		})
	}
}

func TestAGrantThatIsStuckInAFrozenServerIsRefundedAndFreed(t *testing.T) {
	for name, key := range map[string]string{"without a key": "", "with a key": "nightly"} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				budgets := map[string]client.Budget{"tokens": {Quota: 1000, Per: "month"}}
				w.declare("api", client.Definition{Limit: 1, Limits: &client.Limits{Budgets: budgets}})
				anna := w.connected("anna", "b,a")
				time.AfterFunc(latency*5/2, func() { w.freeze("b", time.Minute) }) // it has passed the request on
				w.timesOut(anna, "api", client.Request{Key: key, Cost: tokens(900), Timeout: time.Second})
				if s := w.status("api"); s.InUse != 1 {
					w.t.Fatalf("the request was not granted: %+v", s)
				}
				time.Sleep(3 * time.Second)
				if s := w.status("api"); s.InUse != 0 || s.Balances["tokens"] != 1000 {
					w.t.Errorf("%d permits are in use, %d tokens are left", s.InUse, s.Balances["tokens"])
				}
			})
		})
	}
}

func TestACallerWhoseWaitIsOverDoesNotCountAsWaiting(t *testing.T) {
	inWorld(t, func(w *world) {
		acquire(w.t, w.operator, "db", client.Request{Limit: 1})
		anna := w.client("anna", "b", nil)
		_, err := anna.Acquire(w.t.Context(), "db", client.Request{Wait: 100 * time.Millisecond})
		if s := w.status("db"); !errors.Is(err, client.ErrNoPermit) || s.Waiting != 0 {
			w.t.Errorf("got %v and %d waiters, want ErrNoPermit and none", err, s.Waiting)
		}
	})
}

// That is what permitd run --timeout 2s does.
func TestATimeoutAndCloseTakeASecondMoreIfTheOnlyServerIsFrozen(t *testing.T) {
	inWorld(t, func(w *world) {
		anna := w.connected("anna", "b")
		w.separate("b", time.Minute, "anna")
		began := time.Now()
		w.timesOut(anna, "db", client.Request{Limit: 1, Timeout: 2 * time.Second})
		anna.Close()
		if took := time.Since(began); took > 3*time.Second {
			w.t.Errorf("the request and Close took %v, want at most 3s", took)
		}
	})
}

// Ben gives up a request with the key of the lease that Anna holds. She may not have heard yet that the lease has moved.
func TestACancelDoesNotFreeALeaseThatItsCallTookFromAnother(t *testing.T) {
	inWorld(t, func(w *world) {
		job := client.Request{Limit: 1, Key: "nightly"}
		holder, ben := acquire(w.t, w.client("anna", "b", nil), "db", job), w.connected("ben", "c")
		w.stall("b", "anna", 5*time.Second)
		w.stall("c", "ben", 5*time.Second)
		job.Timeout = time.Second
		w.timesOut(ben, "db", job)
		acquire(w.t, w.operator, "db", client.Request{})
		if holder.Context().Err() == nil {
			w.t.Error("two holders")
		}
	})
}

// The client trusts a lease for 10 minutes without a connection, but a server that noticed no disconnect keeps it for its whole TTL.
func TestReleasingALongLeaseThatWasLostInAnOutageFreesItsPermit(t *testing.T) {
	inWorld(t, func(w *world) {
		l := acquire(w.t, w.client("anna", "b", nil), "db", client.Request{Limit: 1, TTL: time.Hour})
		w.separate("anna", 10*time.Minute, "b")
		<-l.Context().Done()
		if err := l.Release(); !errors.Is(err, client.ErrLost) {
			w.t.Errorf("Release: got %v, want ErrLost", err)
		}
		time.Sleep(time.Minute)
		if s := w.status("db"); s.InUse > 0 {
			w.t.Error("the permit is still taken")
		}
	})
}
