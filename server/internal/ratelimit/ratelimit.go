// Package ratelimit writes Retry-After, and RateLimit-Policy and RateLimit of draft-ietf-httpapi-ratelimit-headers.
//
// In RateLimit-Policy, q is the quota for each window of w seconds. In RateLimit, r is what remains, and t is the
// seconds until the refill. Revision 12 renamed r and t to a and w. Both pairs are sent, since a client ignores
// parameters that it does not know.
package ratelimit

import (
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Balance is what remains of a budget, as the server and the Go client both have it.
type Balance = struct {
	Remaining int64 `json:"remaining"`
	Quota     int64 `json:"quota"`
	WindowMS  int64 `json:"window_ms"`
	RefillMS  int64 `json:"refill_ms"`
}

// integerMax is the largest integer of a structured field (RFC 9651).
const integerMax = 999_999_999_999_999

// SetHeaders sets both headers, with one policy for each budget. Without budgets it does nothing.
func SetHeaders[B ~Balance](h http.Header, budgets map[string]B) {
	if len(budgets) == 0 {
		return
	}
	var policies, limits []string
	for _, name := range slices.Sorted(maps.Keys(budgets)) {
		b := Balance(budgets[name])
		id := url.PathEscape(name) // The strings of structured fields are ASCII.
		// The header's window has whole seconds, so the quota is scaled to it: 5 in 500 ms becomes 10 in 1 s.
		window := max(1, seconds(b.WindowMS))
		quota := math.Floor(float64(b.Quota) * (float64(1000*window) / float64(max(1, b.WindowMS))))
		policies = append(policies, fmt.Sprintf("%q;q=%.0f;w=%d", id, min(quota, integerMax), window))
		limit := fmt.Sprintf("%q;a=%d;r=%[2]d", id, min(max(0, b.Remaining), integerMax))
		if b.RefillMS > 0 {
			limit += fmt.Sprintf(";w=%d;t=%[1]d", seconds(b.RefillMS))
		}
		limits = append(limits, limit)
	}
	h.Set("RateLimit-Policy", strings.Join(policies, ", "))
	h.Set("RateLimit", strings.Join(limits, ", "))
}

// SetRetryAfter sets Retry-After to so many milliseconds, rounded up to at least one second.
func SetRetryAfter(h http.Header, ms int64) {
	h.Set("Retry-After", strconv.FormatInt(max(1, seconds(ms)), 10))
}

func seconds(ms int64) int64 { return (ms + 999) / 1000 }
