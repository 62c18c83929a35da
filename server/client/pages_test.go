package client

import (
	"fmt"
	"iter"
	"net/http"
	"slices"
	"testing"
)

// counter returns a function that ranges over a list, and counts its items.
func counter[T any](t *testing.T, list iter.Seq2[T, error]) func() int {
	return func() (count int) {
		for _, err := range list {
			if err != nil {
				t.Fatal(err)
			}
			count++
		}
		return count
	}
}

// Every list of the stub has two items on its first page, and one on its second.
func TestEachRangeOverAListStartsAtItsFirstPage(t *testing.T) {
	c := clientOfHandler(t, "http://a.test", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.URL.Query().Has("after") {
			_, _ = fmt.Fprint(w, `{"items":[{}]}`)
		} else {
			_, _ = fmt.Fprint(w, `{"items":[{},{}],"next":"b"}`)
		}
	})
	ctx := t.Context()
	for name, count := range map[string]func() int{
		"Semaphores":       counter(t, c.Semaphores(ctx, "")),
		"BriefSemaphores":  counter(t, c.BriefSemaphores(ctx, "")),
		"Leases":           counter(t, c.Leases(ctx, LeaseFilter{})),
		"Policies":         counter(t, c.Policies(ctx)),
		"AllPolicies":      counter(t, c.AllPolicies(ctx)),
		"Templates":        counter(t, c.Templates(ctx)),
		"Balances":         counter(t, c.Balances(ctx, "db", "")),
		"TemplateBalances": counter(t, c.TemplateBalances(ctx, "db/*")),
		"Decisions":        counter(t, c.Decisions(ctx, "fair", DecisionFilter{})),
	} {
		if got, want := []int{count(), count()}, []int{3, 3}; !slices.Equal(got, want) {
			t.Errorf("two ranges over %s yield %v items, want %v", name, got, want)
		}
	}
}
