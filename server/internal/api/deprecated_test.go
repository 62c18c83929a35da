package api

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

func BenchmarkDeprecatedFieldsOfAGrant(b *testing.B) {
	permits := engine.Permits{Semaphore: "db", Requested: 1, Weight: 1, Slots: semaphore.Slots{{First: 3, Last: 3}}}
	l := &engine.Lease{
		Secret: strings.Repeat("x", 41),
		Lease:  semaphore.Lease{ID: strings.Repeat("x", 16), Permits: []engine.Permits{permits}},
	}
	for _, variant := range []string{"filled", "empty"} {
		b.Run(variant, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				grant := GrantOf(l)
				if variant == "empty" {
					grant.deprecatedLease = deprecatedLease{}
				}
				Encode(&grant)
			}
		})
	}
}
