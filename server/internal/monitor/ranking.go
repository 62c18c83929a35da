package monitor

import (
	"cmp"
	"slices"
	"strings"
)

// Ranking finds the Size items with the highest scores in a stream. It holds at most 2*Size items at a time.
type Ranking[T any] struct {
	Size int
	// Offered counts the calls of Offer.
	Offered int
	entries []Ranked[T]
	// full says that the first Size entries are sorted, so a new entry has to beat entries[Size-1].
	full bool
}

// Ranked is an entry of a Ranking.
type Ranked[T any] struct {
	// Name breaks ties.
	Name  string
	score float64
	Item  T
}

func compareRanked[T any](a, b Ranked[T]) int {
	return cmp.Or(cmp.Compare(b.score, a.score), strings.Compare(a.Name, b.Name))
}

// Offer adds an item if its score is among the highest.
func (r *Ranking[T]) Offer(name string, score float64, item T) {
	r.Offered++
	entry := Ranked[T]{Name: name, score: score, Item: item}
	if r.Size == 0 || (r.full && compareRanked(entry, r.entries[r.Size-1]) >= 0) {
		return
	}
	r.entries = append(r.entries, entry)
	if len(r.entries) >= 2*r.Size {
		r.entries = r.Best()
		r.full = true
	}
}

// Best returns up to Size entries, the highest score first.
func (r *Ranking[T]) Best() []Ranked[T] {
	slices.SortFunc(r.entries, compareRanked)
	return r.entries[:min(len(r.entries), r.Size)]
}
