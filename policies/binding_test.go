package policies

import (
	"errors"
	"sync"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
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
