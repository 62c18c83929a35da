package server

import (
	"cmp"
	"slices"
	"strings"
)

// ranking keeps the items with the highest scores of any number that it is offered, in memory for twice its size.
type ranking[T any] struct {
	size    int
	offered int
	entries []ranked[T]
	full    bool // entries[size-1] is the one to beat
}

type ranked[T any] struct {
	name  string // breaks ties
	score float64
	item  T
}

func compareRanked[T any](a, b ranked[T]) int {
	return cmp.Or(cmp.Compare(b.score, a.score), strings.Compare(a.name, b.name))
}

func (r *ranking[T]) offer(name string, score float64, item T) {
	r.offered++
	entry := ranked[T]{name, score, item}
	if r.size == 0 || r.full && compareRanked(entry, r.entries[r.size-1]) >= 0 {
		return
	}
	if r.entries = append(r.entries, entry); len(r.entries) >= 2*r.size {
		r.entries, r.full = r.best(), true
	}
}

// best returns up to size entries, the highest score first.
func (r *ranking[T]) best() []ranked[T] {
	slices.SortFunc(r.entries, compareRanked)
	return r.entries[:min(len(r.entries), r.size)]
}
