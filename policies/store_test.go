package policies

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// These tests cover how a host reads and writes its store, also while another leader does. constantPolicy(n) answers
// with the weight n, so the weight that ask returns shows which module runs.

// interruptedStore lets a test act just before a host's next changes, as another leader could.
type interruptedStore struct {
	*memoryStore
	// changesLeft counts down to the change before which interrupt runs.
	changesLeft int
	interrupt   func()
}

func (s *interruptedStore) Change(ctx context.Context, next func(func(string) string) ([]engine.Entry, error)) error {
	s.changesLeft--
	if s.changesLeft == 0 {
		s.interrupt()
	}
	return s.memoryStore.Change(ctx, next)
}

// newRivalHosts returns two hosts on one store, which has a policy p with the weight 1. Only h can be interrupted.
func newRivalHosts(t *testing.T) (h, rival *Host, store *interruptedStore) {
	t.Helper()
	rival, shared := newHost(t, Config{Engine: Interpreter})
	store = &interruptedStore{memoryStore: shared}
	h = newFollowerHost(t, Config{Engine: Interpreter})
	testenv.NoError(t, h.Lead(t.Context(), store))
	mustPut(t, h, "p", constantPolicy(1))
	return h, rival, store
}

// A server leads for the second time, and another leader has replaced the policy in between. Until the server has read
// the store again, a request must wait, and must not be decided by the old version.
func TestAPolicyOfAnEarlierLeadershipDecidesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, rival, store := newRivalHosts(t)
		mustPut(t, rival, "p", constantPolicy(2))
		mustPut(t, rival, "new", constantPolicy(2))
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		if err := h.Lead(cancelled, store); err == nil {
			t.Fatal("got no error, want the first read of the store to fail")
		}
		answers := make(chan Answer, 2)

		for _, name := range []string{"new", "p"} {
			go func() { answers <- ask(h, engine.Binding{Name: name}, 1) }()
			synctest.Wait()
			if len(answers) > 0 {
				t.Fatalf("%s: got %v before the policies were read, want the request to wait", name, <-answers)
			}
		}
		testenv.NoError(t, h.Lead(t.Context(), store))

		for range 2 {
			if a := <-answers; a.Weight != 2 {
				t.Errorf("got %v, want the weight 2", a)
			}
		}
	})
}

// An upload writes its module first, and its record second. If it went on after another leader's upload, it would drop
// that leader's version, or activate a module that the other leader has removed as unused.
func TestAnUploadFailsIfAnotherLeaderGotInBetween(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		beforeChange int
		policy       string
	}{
		"the same policy, before the module": {1, "p"},
		"another policy, before the record":  {2, "other"},
	} {
		h, rival, store := newRivalHosts(t)
		store.changesLeft = c.beforeChange
		store.interrupt = func() { mustPut(t, rival, c.policy, constantPolicy(3)) }

		if _, _, err := tryPut(t, h, "p", constantPolicy(2), Change{}); !errors.Is(err, errLeaderChanged) {
			t.Errorf("%s: got %v, want %v", name, err, errLeaderChanged)
		}
	}
}

// A delete removes the record first, and the unused module second. In between, another leader uploads that module.
func TestAModuleThatIsInUseAgainIsNotRemoved(t *testing.T) {
	t.Parallel()
	h, rival, store := newRivalHosts(t)
	store.changesLeft = 2
	store.interrupt = func() { mustPut(t, rival, "other", constantPolicy(1)) }

	testenv.NoError(t, h.Delete(t.Context(), "p", Change{}))

	if _, err := rival.Module(t.Context(), "other", ""); err != nil {
		t.Errorf("got %v, want the module", err)
	}
}

// Nobody knows which modules a damaged record had, so an upload of another policy must remove none.
func TestTheModulesOfADamagedRecordAreKept(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", constantPolicy(1))
	store.values[policyPrefix+"p"] = "{}"

	mustPut(t, h, "other", constantPolicy(2))

	if got := store.modules(); len(got) != 2 {
		t.Errorf("got the modules %q, want 2", got)
	}
}

// A module cannot be read once. Its semaphores must recover without an upload or an election.
func TestAVersionThatFailedToLoadIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, h, store := newRivalHosts(t)
		testenv.NoError(t, h.Lead(t.Context(), store))
		values := store.values
		store.values = nil
		if a := ask(h, engine.Binding{Name: "p"}, 1); faultKind(a) != FaultNotLoaded {
			t.Fatalf("got %v, want not_loaded", a)
		}

		store.values = values
		time.Sleep(loadRetryDelay)

		if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != 1 {
			t.Errorf("got %v, want the weight 1", a)
		}
	})
}

// The key of a policy without a name holds the last revision. Without that key, an old If-Match could match again.
func TestTheEmptyNameCannotBeDeleted(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", constantPolicy(1))

	if err := h.Delete(t.Context(), "", Change{}); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want ErrUnknown", err)
	}
}

// A binding pins eight digits, and a later upload begins with the same ones. That upload must not take the pin over.
func TestDigitsThatTwoVersionsShareNameNeither(t *testing.T) {
	t.Parallel()
	r := record{Versions: []Version{{SHA256: "12345678a"}, {SHA256: "12345678b"}}}

	if sum, err := r.find("12345678"); !errors.Is(err, ErrUnknownVersion) {
		t.Errorf("got %q and the error %v, want ErrUnknownVersion", sum, err)
	}
}

// storeWithTemplate is a store with one template, which is bound to a policy.
type storeWithTemplate struct {
	*memoryStore
	policy engine.Binding
}

func (s storeWithTemplate) Templates(context.Context) ([]semaphore.Template, error) {
	return []semaphore.Template{{Pattern: "t/*", Definition: engine.Definition{Policy: s.policy}}}, nil
}

// One policy is bound only to a template, and one only to a semaphore on the second page of the list. Deleting either
// would fail all their requests.
func TestABindingIsFoundInATemplateAndBehindAThousandSemaphores(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	for i := range 1000 {
		store.bind(fmt.Sprint("a", i), engine.Binding{}, engine.Binding{})
	}
	store.bind("z", engine.Binding{Name: "of-last"}, engine.Binding{})
	testenv.NoError(t, h.Lead(t.Context(), storeWithTemplate{store, engine.Binding{Name: "of-template"}}))

	for _, name := range []string{"of-last", "of-template"} {
		mustPut(t, h, name, constantPolicy(1))
		if err := h.Delete(t.Context(), name, Change{}); !errors.Is(err, ErrInUse) {
			t.Errorf("%s: got %v, want ErrInUse", name, err)
		}
	}
}

// A new version refuses the old configuration. It decides nothing for a pinned binding or a shadow, so these must not
// block its upload.
func TestAPinnedBindingAndAShadowDoNotBlockAnUpload(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	old := mustPut(t, h, "p", constantPolicy(1)).Versions[0].SHA256
	store.bind("db", engine.Binding{Name: "p", Version: old}, engine.Binding{Name: "p"})
	refusing := policyWithConfigure(2, func(*Builder) []byte { return Const32(1) })

	if _, _, err := tryPut(t, h, "p", refusing, Change{}); err != nil {
		t.Errorf("got %v, want the upload accepted", err)
	}
}

// If a binding without a version pinned them all, old versions would pile up until no upload fits.
func TestABindingWithoutAVersionPinsNone(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	store.bind("db", engine.Binding{Name: "p"}, engine.Binding{})

	var p Policy
	for weight := range int64(VersionsKept + 1) {
		p = mustPut(t, h, "p", constantPolicy(weight))
	}

	if len(p.Versions) != VersionsKept {
		t.Errorf("got %d versions, want %d", len(p.Versions), VersionsKept)
	}
}
