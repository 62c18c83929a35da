package conformance

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/server/client"
)

// nameTheHolder has a server refuse with held_by, and another without it, as for a token that may not read.
func nameTheHolder(t *testing.T, a *actor) {
	for want, field := range map[client.HeldBy]message{
		{}: nil,
		{ID: "7f", Holder: "nightly", Principal: "ops", AgeMS: 240_500}: {
			"id": "7f", "holder": "nightly", "principal": "ops", "age_ms": 240_500,
		},
		{ID: "8a", Holder: "nightly", Principal: "ops", AgeMS: 500, Uncollected: true}: {
			"id": "8a", "holder": "nightly", "principal": "ops", "age_ms": 500, "uncollected": true,
		},
	} {
		url := fakeServer(t, func(message) message {
			refusal := message{"type": "refused", "status": 423, "kind": "no_permit", "detail": "db is full"}
			if field != nil {
				refusal["held_by"] = field
			}
			return refusal
		})
		a.connect(url, url, "")

		got := a.request(url, "db", request{Wait: "0ms"}).failsAs("no_permit")

		if got.HeldBy != want {
			t.Errorf("got the holder %+v, want %+v", got.HeldBy, want)
		}
		if strings.Contains(got.Detail, "nightly") {
			t.Errorf("got the error %q, want a text without the holder's name", got.Detail)
		}
	}
}
