package tombstone

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/overload"
)

// The model is a map of the latest tombstone under each hash. Traffic alternates between seconds that are too quiet for
// a filter and busy ones, IDs and keys recur, and new leaders load the records.
func TestASetWithFiltersFindsWhatAMapFinds(t *testing.T) {
	type remembered struct {
		Tombstone
		until time.Duration
	}
	random := rand.New(rand.NewPCG(1, 1))
	hashes := make([]uint64, 20*filterFrom)
	for i := range hashes {
		hashes[i] = max(1, random.Uint64())
	}
	anyHash := func() uint64 { return hashes[random.IntN(len(hashes))] }
	model := map[uint64]remembered{}
	stored := records{}
	set := NewSet(&overload.Allowance{}, stored.store)
	var added uint32
	hadFilter := map[bool]bool{}

	for now := time.Duration(0); now < 3*Kept; now += time.Second {
		set.Expire(now)
		count := 10
		if isBusy := now/(2*generationSpan)%2 == 0; isBusy {
			count = filterFrom / 10
		}
		for range count {
			added++
			id, key, tombstone := anyHash(), anyHash(), Tombstone{Fingerprint: added}
			set.Add(now, "", id, key, tombstone)
			model[id] = remembered{tombstone, now + Kept}
			model[key] = model[id]
		}
		set.Flush()
		if now%(37*time.Second) == 0 {
			set = stored.load(t)
		}
		hadFilter[set.index[0].filter != nil] = true

		for range 5000 {
			hash := anyHash()
			want, wantFound := model[hash], now < model[hash].until
			if got, found := set.Find(hash); found != wantFound || found && got != want.Tombstone {
				t.Fatalf("at %v, the hash %x: got %+v and %v, want %+v", now, hash, got, found, want)
			}
		}
	}
	if len(hadFilter) != 2 {
		t.Errorf("got only generations of the kind %v, want some with a filter and some without", hadFilter)
	}
}

func TestAFilterSparesMostSearchesOfABusyGeneration(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	f := new(filter)
	for range 600_000 {
		f.add(random.Uint64())
	}
	passed := 0
	for range 100_000 {
		if !f.lacks(random.Uint64()) {
			passed++
		}
	}
	if passed > 8000 {
		t.Errorf("%d of 100,000 unknown hashes passed the filter, want at most 8,000", passed)
	}
}
