package policies

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// A call of the host reads, decides and then writes, and another change may come in between. These tests force that
// order. They stop a call at each use of the store in turn, and let another call overtake it there. The results and the
// state must then be those of a twin that gets the two calls one after the other, in either order.
//
// At first the policy p has five versions, with the weights 1 to 5, so the next upload deletes the first. The policy q
// has the weight 9. Nothing is bound or loaded.

// signalingStore calls signal after each of its calls. It also does so before a read, with which a load begins.
type signalingStore struct {
	*memoryStore
	signal func()
}

func (s *signalingStore) Read(ctx context.Context, prefix string) (map[string]string, error) {
	s.signal()
	defer s.signal()
	return s.memoryStore.Read(ctx, prefix)
}

func (s *signalingStore) Change(ctx context.Context, next func(func(string) string) ([]engine.Entry, error)) error {
	defer s.signal()
	return s.memoryStore.Change(ctx, next)
}

func (s *signalingStore) Semaphores(
	ctx context.Context, prefix, after string, count int,
) ([]engine.Semaphore, bool, error) {
	defer s.signal()
	return s.memoryStore.Semaphores(ctx, prefix, after, count)
}

// leading is a host with the store that it leads.
type leading struct {
	*Host
	store *signalingStore
}

func newLeading(t *testing.T, store *memoryStore) leading {
	h := leading{newFollowerHost(t, Config{Engine: Interpreter}), &signalingStore{store, func() {}}}
	testenv.NoError(t, h.Lead(t.Context(), h.store))
	return h
}

// onSignal has the nth signal from now on run overtaker. wait waits for it, and reports whether that signal came.
func (h leading) onSignal(n int64, overtaker func()) (wait func() bool) {
	var signals atomic.Int64
	started := make(chan (<-chan struct{}), 1)
	h.store.signal = func() {
		if signals.Add(1) == n {
			started <- testenv.Overtake(overtaker)
		}
	}
	return func() bool {
		if len(started) == 0 {
			return false
		}
		<-<-started
		return true
	}
}

// hostCall makes a call, and returns what its caller learns.
type hostCall func(ctx context.Context, h leading) (result any, err error)

func sumOf(module []byte) string { return fmt.Sprintf("%x", sha256.Sum256(module)) }

func uploading(name string, module []byte, c Change) hostCall {
	return func(ctx context.Context, h leading) (any, error) {
		p, created, err := h.Put(ctx, name, module, c)
		return []any{p.Rev, p.PreviousSHA256, created}, err
	}
}

func deleting(c Change) hostCall {
	return func(ctx context.Context, h leading) (any, error) { return nil, h.Delete(ctx, "p", c) }
}

// bindingBeforeQ binds a list of b and q. Its check has to load q, so the policy of b can change after its own check.
func bindingBeforeQ(b engine.Binding) hostCall {
	return func(ctx context.Context, h leading) (any, error) {
		list, err := Chain(b, engine.Binding{Name: "q"})
		if err != nil {
			return nil, err
		}
		return nil, h.Bind(ctx, []engine.Binding{list}, func() error {
			h.store.signal()
			h.store.bind("db"+b.Version, list, engine.Binding{})
			return nil
		})
	}
}

// revisionOfP is the revision of p at first.
const revisionOfP = 5

var (
	oldestOfP = sumOf(constantPolicy(1))
	// refusesConfigs starts only without a configuration.
	refusesConfigs = policyWithConfigure(6, func(m *Builder) []byte {
		return Cat(Const32(0), Const32(0), Call(addImport(m, hostModule, "config_get")))
	})
)

// storeChanges are the calls that change stored policies.
var storeChanges = map[string]hostCall{
	"an upload":                    uploading("p", refusesConfigs, Change{}),
	"a conditional upload":         uploading("p", constantPolicy(7), Change{IfRev: revisionOfP}),
	"a repeated upload":            uploading("p", constantPolicy(5), Change{}),
	"an upload of q with p's code": uploading("q", constantPolicy(1), Change{}),
	"a deletion":                   deleting(Change{}),
	"a conditional deletion":       deleting(Change{IfRev: revisionOfP}),
	"an inactive upload": func(ctx context.Context, h leading) (any, error) {
		p, err := h.AddVersion(ctx, "p", constantPolicy(8), Change{})
		return p.Rev, err
	},
	"a rollback": func(ctx context.Context, h leading) (any, error) {
		p, err := h.Revert(ctx, "p", oldestOfP, Change{})
		return p.Rev, err
	},
}

// otherCalls are the calls that depend on stored policies.
var otherCalls = map[string]hostCall{
	"a binding":        bindingBeforeQ(engine.Binding{Name: "p", Config: "x"}),
	"a pinned binding": bindingBeforeQ(engine.Binding{Name: "p", Version: oldestOfP}),
	"a new leadership": func(ctx context.Context, h leading) (any, error) { return nil, h.Lead(ctx, h.store) },
	"a download": func(ctx context.Context, h leading) (any, error) {
		module, err := h.Module(ctx, "p", oldestOfP)
		return sumOf(module), err
	},
	"a request": func(_ context.Context, h leading) (any, error) {
		a := ask(h.Host, engine.Binding{Name: "p"}, 1)
		return []any{a.Weight, faultKind(a)}, nil
	},
}

// overlapOutcome is what two calls have returned, and the state after them.
type overlapOutcome struct {
	Slow, Other string
	// Stored has the store's records, and Running what the host and the store have besides.
	Stored, Running []string
}

// overlap is a slow call and another one.
type overlap struct {
	values      map[string]string // values is the content of the store at first.
	slow, other hostCall
	// byRival gives the other call to a second host, which stands for a leader that is elected in between.
	byRival bool
}

// These are further moments for the other call. A positive moment counts the signals of the slow call.
const (
	beforeSlow = -1 - iota
	afterSlow
	insteadOfSlow
)

// play makes the other call at a moment. It returns false if the slow call has ended before that.
func (o overlap) play(t *testing.T, moment int64) (got overlapOutcome, reached bool) {
	synctest.Test(t, func(t *testing.T) {
		store := &memoryStore{values: maps.Clone(o.values)}
		h := newLeading(t, store)
		otherHost := h
		if o.byRival {
			otherHost = newLeading(t, store)
		}
		callOther := func() { got.Other = describeResult(o.other(t.Context(), otherHost)) }
		wait := h.onSignal(moment, callOther)

		if moment == beforeSlow || moment == insteadOfSlow {
			callOther()
		}
		if moment != insteadOfSlow {
			got.Slow = describeResult(o.slow(t.Context(), h))
		}
		if moment == afterSlow {
			callOther()
		}

		reached = wait() || moment < 0
		if !reached {
			return
		}
		got.Stored = describeStored(t, store)
		if !o.byRival {
			got.Running = describeRunning(h)
		}
	})
	return got, reached
}

func describeResult(result any, err error) string {
	if e, ok := errors.AsType[*engine.Error](err); ok {
		return "failed: " + e.Kind
	} else if err != nil {
		return "failed: " + err.Error()
	}
	return fmt.Sprint(result)
}

func describeRecord(name string, r *record) string {
	text := fmt.Sprint(name, " at ", r.Rev)
	for _, v := range r.Versions {
		text += " " + v.SHA256[:hashDigitsMin]
	}
	return text
}

// describeStored returns the records of a store, and the modules that they lack.
func describeStored(t *testing.T, store *memoryStore) (lines []string) {
	records, err := readRecords(t.Context(), store)
	testenv.NoError(t, err)
	modules := store.modules()
	for _, name := range slices.Sorted(maps.Keys(records)) {
		lines = append(lines, describeRecord(name, records[name]))
		for _, v := range records[name].Versions {
			if !slices.Contains(modules, v.SHA256) {
				lines = append(lines, "lacks "+v.SHA256)
			}
		}
	}
	return lines
}

// describeRunning returns the host's records, the answer of p, and the store's bindings and modules.
func describeRunning(h leading) (lines []string) {
	for _, name := range []string{"p", "q"} {
		if p := h.policies[name]; p != nil {
			lines = append(lines, describeRecord(name, p.record))
		}
	}
	lines = append(lines, fmt.Sprint("p answers ", ask(h.Host, engine.Binding{Name: "p"}, 1).Weight))
	return slices.Concat(lines, slices.Sorted(maps.Keys(h.store.semaphores)), h.store.modules())
}

// check tries each moment for the other call.
func (o overlap) check(t *testing.T) {
	first, _ := o.play(t, afterSlow)
	last, _ := o.play(t, beforeSlow)
	allowed := []overlapOutcome{first, last}
	if o.byRival { // A former leader may also fail, if it then changes nothing.
		failed, _ := o.play(t, insteadOfSlow)
		failed.Slow = describeResult(nil, errLeaderChanged)
		mismatch := failed
		mismatch.Slow = "failed: rev_mismatch"
		allowed = append(allowed, failed, mismatch)
	}
	for moment := int64(1); ; moment++ {
		got, reached := o.play(t, moment)
		if !reached {
			if moment == 1 {
				t.Error("the slow call has not used the store, want at least one signal")
			}
			return
		}
		if !slices.ContainsFunc(allowed, func(want overlapOutcome) bool { return cmp.Equal(want, got) }) {
			t.Fatalf("no order explains the outcome of an overlap at signal %d.\n"+
				"Compared with the slow call first (-want +got):\n%s\nCompared with the slow call last:\n%s",
				moment, cmp.Diff(first, got), cmp.Diff(last, got))
		}
	}
}

// valuesWithPAndQ returns the content of the store with which each overlap begins.
func valuesWithPAndQ(t *testing.T) map[string]string {
	h, store := newHost(t, Config{Engine: Interpreter})
	for weight := range int64(VersionsKept) {
		mustPut(t, h, "p", constantPolicy(weight+1))
	}
	mustPut(t, h, "q", constantPolicy(9))
	return store.values
}

func TestOverlappingCallsActAsIfOneCameAfterTheOther(t *testing.T) {
	values := valuesWithPAndQ(t)
	calls := maps.Clone(storeChanges)
	maps.Copy(calls, otherCalls)
	for name, slow := range calls {
		others := []string{"an upload", "a deletion", "a new leadership"}
		if storeChanges[name] != nil {
			others = append(others, "a binding", "a pinned binding", "a request")
		}
		for _, other := range others {
			t.Run(name+" overtaken by "+other, overlap{values: values, slow: slow, other: calls[other]}.check)
		}
	}
}

func TestOverlappingChangesOfTwoLeadersLoseNothing(t *testing.T) {
	values := valuesWithPAndQ(t)
	for name, slow := range storeChanges {
		for _, other := range []string{"an upload", "an upload of q with p's code", "a deletion"} {
			o := overlap{values: values, slow: slow, other: storeChanges[other], byRival: true}
			t.Run(name+" overtaken by "+other, o.check)
		}
	}
}

// The first call is stopped when it has read the configurations for its instances. The second must not get that far.
func TestUploadsAndTheirDryRunsStartInstancesOneAtATime(t *testing.T) {
	calls := map[string]hostCall{
		"an upload": uploading("p", constantPolicy(7), Change{}),
		"a dry run": func(ctx context.Context, h leading) (any, error) { return h.CheckPut(ctx, "p", constantPolicy(8)) },
	}
	for firstName, first := range calls {
		for secondName, second := range calls {
			synctest.Test(t, func(t *testing.T) {
				h := newLeading(t, &memoryStore{values: map[string]string{}})
				var signals atomic.Int64
				var done <-chan struct{}
				h.store.signal = func() {
					if signals.Add(1) > 1 {
						return
					}
					done = testenv.Overtake(func() {
						_, err := second(t.Context(), h)
						testenv.NoError(t, err)
					})
					if got := signals.Load() - 1; got != 0 {
						t.Errorf("%s used the store %d times during %s, want it to wait", secondName, got, firstName)
					}
				}

				_, err := first(t.Context(), h)

				testenv.NoError(t, err)
				<-done
			})
		}
	}
}
