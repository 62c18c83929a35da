package why

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/auth"
)

// scene is the fixture of this package's tests: a leader's state with a clock of its own. A test sets it up with put
// and acquire, and then asks why. The exported methods make it the Source that Explain reads.
type scene struct {
	*testing.T
	state   *semaphore.State
	now     time.Duration
	asked   int // how many requests acquire has made
	largest int // the length of the longest listing that Explain has read
	listed  int // how many items Explain has read in all listings together

	asker    *auth.Principal   // the token with which why asks
	programs map[string]string // who really made each request, by its first id
	pollers  []engine.Acquire  // the first calls of those that ask again and again with a key
}

func newScene(t *testing.T) *scene {
	return &scene{T: t, state: semaphore.New(1000), now: time.Hour, asker: auth.Everyone, programs: map[string]string{}}
}

func (s *scene) noteListing(length int) {
	s.largest = max(s.largest, length)
	s.listed += length
}

func (s *scene) Semaphore(_ context.Context, name string) (engine.Semaphore, error) {
	return s.state.Semaphore(s.now, name)
}

func (s *scene) Semaphores(_ context.Context, prefix, after string, count int) ([]engine.Semaphore, bool, error) {
	list, more := s.state.Semaphores(s.now, prefix, after, count)
	s.noteListing(len(list))
	return list, more, nil
}

func (s *scene) NamesWithWaiters(_ context.Context, after string, count int) ([]string, error) {
	names := s.state.NamesWithWaiters(s.now, after, count)
	s.noteListing(len(names))
	return names, nil
}

func (s *scene) Leases(_ context.Context, f engine.LeaseFilter) ([]engine.LeaseInfo, bool, error) {
	list, more, err := s.state.Leases(s.now, f.Semaphore, f.Holder, f.OlderThan, f.After, f.Count)
	s.noteListing(len(list))
	return list, more, err
}

func (s *scene) WaitersAfter(
	_ context.Context, name string, after engine.WaiterInfo, count int,
) ([]engine.WaiterInfo, error) {
	list, err := s.state.WaitersAfter(s.now, name, after, count)
	s.noteListing(len(list))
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

// advance lets d pass, and stops at each deadline of the state on the way.
func (s *scene) advance(d time.Duration) {
	end := s.now + d
	for s.now < end {
		s.now = min(end, max(s.now, s.state.Next()))
		s.state.Expire(s.now)
	}
}

// put declares a semaphore with a TTL of a day, as if the user ops had done so three hours ago.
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

// acquire makes a request that waits for up to a day, and returns its ID: id1, id2 and so on. The wants "gpu=3 licence"
// are three permits of gpu and one of licence.
func (s *scene) acquire(holder, wants string, change ...func(*engine.Acquire)) string {
	s.asked++
	a := engine.Acquire{ID: fmt.Sprint("id", s.asked), Holder: engine.Holder{Name: holder}, Wait: 24 * time.Hour}
	for want := range strings.FieldsSeq(wants) {
		name, count, _ := strings.Cut(want, "=")
		permits, err := strconv.Atoi(cmp.Or(count, "1"))
		s.must(permits, err)
		a.Wants = append(a.Wants, engine.Want{Semaphore: name, Permits: permits})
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

func noWait(a *engine.Acquire) { a.Wait = 0 }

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

// why returns what `permitd why text` tells s.asker.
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
