package ratelimit

import (
	"net/http"
	"testing"
)

func TestHeadersAreStructuredFieldsInWholeSeconds(t *testing.T) {
	for name, test := range map[string]struct {
		budgets               map[string]Balance
		wantPolicy, wantLimit string
	}{
		"no budget": {},
		"two budgets, sorted by name": {
			budgets:    map[string]Balance{"b": {99, 100, 60_000, 600}, "a": {5, 5, 1000, 0}},
			wantPolicy: `"a";q=5;w=1, "b";q=100;w=60`,
			wantLimit:  `"a";a=5;r=5, "b";a=99;r=99;w=1;t=1`,
		},
		"a debt, a window of under a second, and a name that is not ASCII": {
			budgets:    map[string]Balance{"größe": {-7, 3, 100, 1001}},
			wantPolicy: `"gr%C3%B6%C3%9Fe";q=30;w=1`,
			wantLimit:  `"gr%C3%B6%C3%9Fe";a=0;r=0;w=2;t=2`,
		},
		"more than a structured field can hold": {
			budgets:    map[string]Balance{"x": {1 << 53, 1 << 53, 1, 0}},
			wantPolicy: `"x";q=999999999999999;w=1`,
			wantLimit:  `"x";a=999999999999999;r=999999999999999`,
		},
	} {
		h := http.Header{}

		SetHeaders(h, test.budgets)

		if got := h.Get("RateLimit-Policy"); got != test.wantPolicy {
			t.Errorf("%s: got RateLimit-Policy %q, want %q", name, got, test.wantPolicy)
		}
		if got := h.Get("RateLimit"); got != test.wantLimit {
			t.Errorf("%s: got RateLimit %q, want %q", name, got, test.wantLimit)
		}
	}
}
