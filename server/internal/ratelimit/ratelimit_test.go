package ratelimit

import (
	"net/http"
	"testing"
)

func TestHeadersAreStructuredFieldsInWholeSeconds(t *testing.T) {
	for _, c := range []struct {
		budgets       map[string]Balance
		policy, limit string
	}{
		{nil, "", ""},
		{map[string]Balance{"b": {99, 100, 60_000, 600}, "a": {5, 5, 1000, 0}}, `"a";q=5;w=1, "b";q=100;w=60`, `"a";a=5;r=5, "b";a=99;r=99;w=1;t=1`},
		{map[string]Balance{"größe": {-7, 3, 100, 1001}}, `"gr%C3%B6%C3%9Fe";q=30;w=1`, `"gr%C3%B6%C3%9Fe";a=0;r=0;w=2;t=2`},
		{map[string]Balance{"x": {1 << 53, 1 << 53, 1, 0}}, `"x";q=999999999999999;w=1`, `"x";a=999999999999999;r=999999999999999`},
	} {
		h := http.Header{}
		if SetHeaders(h, c.budgets); h.Get("RateLimit-Policy") != c.policy || h.Get("RateLimit") != c.limit {
			t.Errorf("budgets %v: got %v, want RateLimit-Policy %q and RateLimit %q", c.budgets, h, c.policy, c.limit)
		}
	}
}
