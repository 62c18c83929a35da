package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// A top-up without a key is applied each time that it reaches the leader. Each one here adds 1 for a tenant of its own,
// so the balances show afterwards how often each was applied.

const credits = "credits"

func (w *world) declareCredits() {
	c := w.servers[0].client
	_, err := c.Put(w.t.Context(), credits, client.Definition{Limit: 1}, 0)
	testenv.NoError(w.t, err)
	quota := map[string]any{"tokens": map[string]any{"quota": 1, "per": "month"}}
	fields := map[string]any{"share_by": "tenant", "share_budgets": map[string]any{"*": quota}}
	_, err = c.Patch(w.t.Context(), credits, fields)
	testenv.NoError(w.t, err)
}

// sendTopUps starts about 20 top-ups a second until ctx ends. It returns the result of each by its tenant.
func (w *world) sendTopUps(ctx context.Context, rng *rand.Rand) map[string]error {
	results := map[string]error{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for n := 0; ctx.Err() == nil; n++ {
		tenant := fmt.Sprint("tenant", n)
		c := w.randomClient(rng)
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(w.t.Context(), 2*requestTimeout)
			defer cancel()
			_, err := c.TopUp(ctx, credits, client.TopUp{Budget: "tokens", Share: tenant, Amount: 1})
			mu.Lock()
			defer mu.Unlock()
			results[tenant] = err
		})
		sleep(ctx, randomDuration(rng, 100*time.Millisecond))
	}
	calls.Wait()
	return results
}

// judgeTopUps checks that each success was applied once, and that an error either warns or has applied nothing.
func (w *world) judgeTopUps(results map[string]error) {
	applied := testenv.Await(w.t, "the balances can be read", w.appliedTopUps)
	if w.began.UTC().Month() != time.Now().UTC().Month() {
		w.t.Log("the top-ups cannot be counted, since their month has ended")
		return
	}
	counts := map[string]int{}
	for tenant, err := range results {
		outcome, least, most := "failed", 0, 0
		switch {
		case err == nil:
			outcome, least, most = "succeeded", 1, 1
		case errors.Is(err, client.ErrMayBeApplied):
			outcome, most = "warned", 1
		}
		counts[fmt.Sprintf("%s and applied %d times", outcome, applied[tenant])]++
		if applied[tenant] < least || applied[tenant] > most {
			w.t.Errorf("the top-up of %s got the error %v and was applied %d times, want %d to %d times",
				tenant, err, applied[tenant], least, most)
		}
	}
	w.t.Logf("top-ups: %v", counts)
	if len(applied) == 0 {
		w.t.Error("no top-up was ever applied")
	}
}

// appliedTopUps returns how many top-ups each tenant has got.
func (w *world) appliedTopUps() (applied map[string]int, ok bool) {
	applied = map[string]int{}
	for balance, err := range w.roaming.Balances(w.t.Context(), credits, "") {
		if err != nil {
			w.t.Log(err)
			return nil, false
		}
		applied[balance.Share] = int(balance.Budgets["tokens"].TopUp)
	}
	return applied, true
}
