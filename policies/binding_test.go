package policies

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

func TestOfABindAndADeletionAtOnceExactlyOneSucceeds(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "other", constantPolicy(1))
	aloneAndInAList := []engine.Binding{{Name: "p"}, {Name: ChainName, Config: `[{"name":"other"},{"name":"p"}]`}}
	for round := range 200 {
		b := aloneAndInAList[round%2]
		store.bind("db", engine.Binding{}, engine.Binding{})
		mustPut(t, h, "p", constantPolicy(1))

		var bindErr, deleteErr error
		var race sync.WaitGroup
		race.Go(func() { deleteErr = h.Delete(t.Context(), "p", Change{}) })
		race.Go(func() {
			bindErr = h.Bind(t.Context(), []engine.Binding{b}, func() error {
				store.bind("db", b, engine.Binding{})
				return nil
			})
		})
		race.Wait()

		bindWon := bindErr == nil && errors.Is(deleteErr, ErrInUse)
		deleteWon := deleteErr == nil && errors.Is(bindErr, ErrUnknown)
		if !bindWon && !deleteWon {
			t.Fatalf("the bind got %v and the deletion %v, want one success and one refusal", bindErr, deleteErr)
		}
	}
}

func TestBindsOfOnePolicyRunSideBySide(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", constantPolicy(1))
	bindings := []engine.Binding{{Name: "p"}}

	err := h.Bind(t.Context(), bindings, func() error {
		second := make(chan error, 1)
		go func() { second <- h.Bind(t.Context(), bindings, func() error { return nil }) }()
		return testenv.Receive(t, "a second bind ends during the first", second)
	})

	testenv.NoError(t, err)
}

// A configuration can hang for seconds before it is refused. A second try would hold the lock for which binds wait.
func TestAnUploadTriesARefusedConfigurationOnlyOnce(t *testing.T) {
	t.Parallel()
	uses := []use{{Semaphore: "db", config: "c"}}
	var noRunner *runner // A try would panic.

	err := tryConfigs(noRunner, uses, map[string]error{"c": errors.New("it hung")})

	if refusal, ok := errors.AsType[*Refusal](err); !ok || !strings.Contains(refusal.Error(), "it hung") {
		t.Errorf("got %v, want a refusal with the result of the first try", err)
	}
}

// An upload starts an instance for each bound configuration, and then as many as the active version has. The test stops
// it between the two, by holding the lock of the active version. The new module accepts only configurations of up to
// four bytes, and the bind that comes meanwhile may give it a longer one.
func TestABindDoesNotWaitWhileAnUploadStartsItsInstances(t *testing.T) {
	t.Parallel()
	picky := policyWithConfigure(2, func(m *Builder) []byte {
		greater := []byte{0x4b} // i32.gt_u
		return Cat(Const32(0), Const32(0), Call(addImport(m, hostModule, "config_get")), Const32(4), greater)
	})
	for name, c := range map[string]struct {
		binding     engine.Binding
		wantRefusal bool
		// wantInstances has the configuration of each instance of the version that is active in the end.
		wantInstances []string
	}{
		"a built-in policy":         {engine.Binding{Name: "builtin:size", Config: "bytes 9"}, false, []string{"a", "b"}},
		"another policy":            {engine.Binding{Name: "other"}, false, []string{"a", "b"}},
		"an accepted configuration": {engine.Binding{Name: "p", Config: "c"}, false, []string{"a", "b", "c"}},
		"a refused configuration":   {engine.Binding{Name: "p", Config: "too long"}, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h, store := newHost(t, Config{Engine: Interpreter})
			mustPut(t, h, "other", constantPolicy(1))
			mustPut(t, h, "p", constantPolicy(1))
			store.bind("a", engine.Binding{Name: "p", Config: "a"}, engine.Binding{})
			store.bind("b", engine.Binding{Name: "p", Config: "b"}, engine.Binding{})
			old := h.acquireLoadedRunner("p", "")
			defer old.release()
			old.mu.Lock()
			resume := sync.OnceFunc(old.mu.Unlock)
			defer resume()
			uploaded, bound := make(chan error, 1), make(chan error, 1)
			go func() {
				_, _, err := h.Put(t.Context(), "p", picky, Change{})
				uploaded <- err
			}()
			testenv.AwaitEqual(t, "the references of the host, the test and the upload", 3, old.refs.Load)

			go func() {
				bound <- h.Bind(t.Context(), []engine.Binding{c.binding}, func() error {
					store.bind("c", c.binding, engine.Binding{})
					return nil
				})
			}()

			testenv.NoError(t, testenv.Receive(t, "the bind ends during the upload", bound))
			resume()
			err := testenv.Receive(t, "the upload ends", uploaded)
			if _, refused := errors.AsType[*Refusal](err); refused != c.wantRefusal || (err != nil && !refused) {
				t.Errorf("the upload got %v, want a refusal: %t", err, c.wantRefusal)
			}
			active := h.acquireLoadedRunner("p", "")
			defer active.release()
			var instances []string
			for _, i := range active.idle {
				instances = append(instances, i.config)
			}
			if !slices.Equal(instances, c.wantInstances) {
				t.Errorf("got instances for the configurations %q, want %q", instances, c.wantInstances)
			}
		})
	}
}
