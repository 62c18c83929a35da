package limiter_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"weak"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/limiter"
)

// loops are the ways in which a request can admit each of its steps. kept is how many admissions must stay.
var loops = []struct {
	name        string
	concurrency int
	finish      func(*limiter.Admission)
	kept        int
}{
	{"released", 1, (*limiter.Admission).Release, 1},
	{"released without a concurrency", 0, (*limiter.Admission).Release, 1},
	{"settled", 1, func(a *limiter.Admission) { _ = a.Settle(1) }, 2},
	{"unsettled", 1, func(*limiter.Admission) {}, 101},
}

func mustAdmit(t testing.TB, l *limiter.Limiter, r *http.Request, call limiter.Call) *limiter.Admission {
	t.Helper()
	w := httptest.NewRecorder()
	a, ok := l.Admit(w, r, "anna", call)
	if !ok {
		t.Fatalf("got the status %d, want an admission", w.Code)
	}
	return a
}

// contextDepth counts the contexts that ctx derives from, each of which a lookup passes.
func contextDepth(ctx context.Context) int { return strings.Count(fmt.Sprint(ctx), ".With") }

func TestARequestThatAdmitsInALoopKeepsNoEndedAdmission(t *testing.T) {
	t.Parallel()
	for _, loop := range loops {
		t.Run(loop.name, func(t *testing.T) {
			t.Parallel()
			options := limiter.Options{Rate: "1000/365d", Concurrency: loop.concurrency, Wait: testenv.Patience}
			l := newLimiter(t, permitdtest.Start(t).Client, options)
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			var admissions []weak.Pointer[limiter.Admission]
			var depths []int

			for range 150 {
				a := mustAdmit(t, l, r, limiter.Call{Cost: new(int64(2))})
				loop.finish(a)
				admissions = append(admissions, weak.Make(a))
				depths = append(depths, contextDepth(r.Context()))
			}

			testenv.AwaitEqual(t, "the admissions in memory", loop.kept, func() (kept int) {
				runtime.GC()
				for _, a := range admissions {
					if a.Value() != nil {
						kept++
					}
				}
				return kept
			})
			if got, want := contextDepth(r.Context()), depths[0]; got != want {
				t.Errorf("got a context of the depth %d, want %d as after the first step", got, want)
			}
		})
	}
}

// A call without a lease ends the settled step that has named Anna's plan, and is itself not kept. Bob's admission must
// not drop that step, or Anna's next one would put her back on the limiter's rate.
func TestAnEndedStepPassesItsRateOn(t *testing.T) {
	t.Parallel()
	l := newLimiter(t, permitdtest.Start(t).Client, limiter.Options{Rate: "100/h"})
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)
	step := limiter.Call{Cost: new(int64(2))}
	mustAdmit(t, l, r, step)
	testenv.NoError(t, mustAdmit(t, l, r, limiter.Call{Cost: step.Cost, Rate: "500/h"}).Settle(1))
	mustAdmit(t, l, r, limiter.Call{})
	l.Admit(httptest.NewRecorder(), r, "bob", step)

	l.Admit(w, r, "anna", step)

	if got, want := w.Header().Get("RateLimit-Policy"), `"requests";q=500;w=3600`; got != want {
		t.Errorf("got the policy %s, want %s", got, want)
	}
}

// The second permit shares the context of the first one, which the program has released.
func TestTheLostPermitOfALaterStepEndsTheRequestsContext(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	l := newLimiter(t, c, limiter.Options{Concurrency: 1, Wait: testenv.Patience})
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	mustAdmit(t, l, r, limiter.Call{}).Release()
	defer mustAdmit(t, l, r, limiter.Call{}).Release()

	breakLease(t, c, r)
}

// A goroutine admits with its own copy of a request that has a permit of another limiter.
func TestTheLostPermitOfACopyLeavesTheRequestsContext(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	streams, err := limiter.New(c, "stream", limiter.Options{Concurrency: 1, UnavailableAfter: testenv.Patience})
	testenv.NoError(t, err)
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	defer mustAdmit(t, streams, r, limiter.Call{}).Release()
	copied := r.Clone(r.Context())
	defer mustAdmit(t, newLimiter(t, c, limiter.Options{Concurrency: 1}), copied, limiter.Call{}).Release()

	breakLease(t, c, copied)

	if cause := context.Cause(r.Context()); errors.Is(cause, client.ErrLost) {
		t.Errorf("got the cause %v, want a request that goes on", cause)
	}
}

// BenchmarkAdmitInALoop admits all steps in one request, so its figures must not depend on -benchtime.
func BenchmarkAdmitInALoop(b *testing.B) {
	for _, loop := range loops {
		b.Run(loop.name, func(b *testing.B) {
			options := limiter.Options{Rate: "1000000000/m", Concurrency: loop.concurrency, Wait: testenv.Patience}
			l, err := limiter.New(permitdtest.Start(b).Client, "search", options)
			testenv.NoError(b, err)
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			for b.Loop() {
				loop.finish(mustAdmit(b, l, r, limiter.Call{Cost: new(int64(2))}))
			}
		})
	}
}
