package why

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/auth"
)

// scene is the leader's state with a clock of its own, as a Source.
type scene struct {
	*testing.T
	state   *semaphore.State
	now     time.Duration
	asked   int
	largest int // of the listings

	asker    *auth.Principal
	programs map[string]string // who really made each request, by its first id
	pollers  []engine.Acquire  // the first calls of those that ask again and again with a key
}

func newScene(t *testing.T) *scene {
	return &scene{T: t, state: semaphore.New(1000), now: time.Hour, asker: auth.Everyone, programs: map[string]string{}}
}

func (s *scene) Semaphore(_ context.Context, name string) (engine.Semaphore, error) {
	return s.state.Semaphore(s.now, name)
}

func (s *scene) Semaphores(_ context.Context, prefix, after string, count int) ([]engine.Semaphore, bool, error) {
	list, more := s.state.Semaphores(s.now, prefix, after, count)
	s.largest = max(s.largest, len(list))
	return list, more, nil
}

func (s *scene) Leases(_ context.Context, f engine.LeaseFilter) ([]engine.LeaseInfo, bool, error) {
	list, more, err := s.state.Leases(s.now, f.Semaphore, f.Holder, f.OlderThan, f.After, f.Count)
	s.largest = max(s.largest, len(list))
	return list, more, err
}

func (s *scene) WaitersAfter(_ context.Context, name string, after engine.WaiterInfo, count int) ([]engine.WaiterInfo, error) {
	list, err := s.state.WaitersAfter(s.now, name, after, count)
	s.largest = max(s.largest, len(list))
	return list, err
}

func (s *scene) Waiter(_ context.Context, id string) (semaphore.WaiterDetail, error) {
	w, _ := s.state.Waiter(s.now, id)
	return w, nil
}

func (s *scene) must(_ any, err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *scene) advance(d time.Duration) {
	for end := s.now + d; s.now < end; s.state.Expire(s.now) {
		s.now = min(end, max(s.now, s.state.Next()))
	}
}

func (s *scene) put(name string, d engine.Definition) {
	s.Helper()
	d.TTL = 24 * time.Hour
	_, _, err := s.state.Put(s.now, time.Now().Add(-3*time.Hour), name, d, engine.Condition{}, "ops")
	s.must(nil, err)
}

func (s *scene) edit(name string, change func(*engine.Definition)) {
	d := s.state.Preview(s.now, name).Definition
	change(&d)
	s.put(name, d)
}

// acquire makes a request, such as "gpu=3 licence", and returns its id.
func (s *scene) acquire(holder, wants string, change ...func(*engine.Acquire)) string {
	s.asked++
	a := engine.Acquire{ID: fmt.Sprint("id", s.asked), Holder: engine.Holder{Name: holder}, Wait: 24 * time.Hour}
	for want := range strings.FieldsSeq(wants) {
		name, permits, _ := strings.Cut(want, "=")
		a.Wants = append(a.Wants, engine.Want{Semaphore: name, Permits: int((permits + "1")[0] - '0')})
	}
	for _, change := range change {
		change(&a)
	}
	if a.Key != "" {
		s.pollers = append(s.pollers, a)
	}
	s.state.Acquire(s.now, a)
	return a.ID
}

func tenant(name string) func(*engine.Acquire) {
	return func(a *engine.Acquire) { a.Attributes = map[string]string{"tenant": name} }
}

func cost(tokens int64) func(*engine.Acquire) {
	return func(a *engine.Acquire) { a.Cost = map[string]int64{"tokens": tokens} }
}

// nestedIn is what permitd run says of the runs around it.
func nestedIn(ids string) func(*engine.Acquire) {
	return func(a *engine.Acquire) { a.NestedIn = ids }
}

func superseding(a *engine.Acquire) {
	a.Supersede, a.SupersedeHolders, a.Revocable = "main", true, true
}

func tokens() map[string]semaphore.Budget {
	return map[string]semaphore.Budget{"tokens": {Amount: 100, Per: time.Hour}}
}

func (s *scene) release(id string) { s.must(s.state.Release(s.now, semaphore.Ref{ID: id}, 0)) }

func (s *scene) why(text string) Answer {
	s.Helper()
	answer, err := Explain(s.Context(), s, s.asker, text)
	s.must(nil, err)
	return answer
}

// operatorOf returns a token that may read and operate some semaphores.
func operatorOf(patterns ...string) *auth.Principal {
	return &auth.Principal{Name: "team", Scopes: []string{auth.ScopeRead, auth.ScopeOperate}, Semaphores: patterns}
}
