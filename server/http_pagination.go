package server

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/permitd/permitd/engine"
)

// Pages of lists.
const (
	pageUsual = 100
	pageMax   = 1000
	// pageBytesMax ends a page with the item that reaches this size. Released clients read up to 16 MiB.
	pageBytesMax = 4 << 20
)

// pageQuery is a page of a list.
type pageQuery struct {
	Count int    `json:"count"`
	After string `json:"after"`
}

func (q *pageQuery) count() (int, error) {
	if q.Count < 0 || q.Count > pageMax {
		return 0, badRequest("count", "count must be from 1 to %d", pageMax)
	}
	return cmp.Or(q.Count, pageUsual), nil
}

// page makes a page of a list. next is after for the next page; "" if there is none.
func page[T any](items []T, next string) list[T] {
	if items == nil {
		items = []T{}
	}
	if next == "" {
		return list[T]{Items: items}
	}
	return list[T]{Items: items, Next: &next}
}

// pager fills a page up to count items and pageBytesMax. Offer it only items that the caller may see: next is then one
// of their keys, so it tells nothing of the others.
type pager struct {
	count int
	items []json.RawMessage
	bytes int
	// last is the key of the last item.
	last string
	next string
}

// add adds an item with its key for after. It returns false instead if the page is full.
func (p *pager) add(key string, item any) bool {
	if len(p.items) == p.count || p.bytes >= pageBytesMax {
		p.next = p.last
		return false
	}
	text := encode(item)
	p.items = append(p.items, text)
	p.bytes += len(text)
	p.last = key
	return true
}

func (p *pager) send(w http.ResponseWriter) error {
	return sendJSON(w, http.StatusOK, page(p.items, p.next))
}

// sendSemaphores answers with a page of the semaphores that the token is for, each as describe has it.
func sendSemaphores[T any](
	s *Server, w http.ResponseWriter, who *principal, q pageQuery, prefix string, describe func(*engine.Semaphore) T,
) error {
	count, err := q.count()
	if err != nil {
		return err
	}
	if own := commonPrefix(who.Semaphores); strings.HasPrefix(own, prefix) { // so that fewer names of others are read
		prefix = own
	}
	p := pager{count: count}
	after := q.After
	for batch := count + 1; ; batch = pageMax {
		found, more, err := s.engine.AllSemaphores(s.ctx, prefix, after, batch)
		if err != nil {
			return err
		}
		for i := range found {
			after = found[i].Name
			if who.Sees(after) && !p.add(after, describe(&found[i])) {
				return p.send(w)
			}
		}
		if !more {
			return p.send(w)
		}
	}
}

// commonPrefix returns the beginning of all names that match one of the patterns.
func commonPrefix(patterns []string) (prefix string) {
	for i, pattern := range patterns {
		if i == 0 {
			prefix, _, _ = strings.Cut(pattern, "*")
		}
		for !strings.HasPrefix(pattern, prefix) {
			prefix = prefix[:len(prefix)-1]
		}
	}
	return prefix
}

// briefOf is semaphoreOf without the lists and maps of a definition that comes from a template. They are the same for
// all its names, and may be large.
func briefOf(s *engine.Semaphore) semaphore {
	brief := *s
	if s.Template != "" {
		brief.Definition.Limits = nil
	}
	return semaphoreOf(&brief)
}

// list is a page of items. Next is the parameter after for the next page; null on the last one.
type list[T any] struct {
	// The items on this page.
	Items []T `json:"items"`
	// Pass this value as `after` to get the next page. It is null on the last page.
	Next *string `json:"next" extensions:"x-nullable"`

	// Sentences about the parameters that were ignored because the list does not know them.
	Warnings []string `json:"warnings,omitempty"`
}
