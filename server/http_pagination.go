package server

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
)

// These constants limit a page of a list. pageDefault and pageMax count items.
const (
	pageDefault = 100
	pageMax     = 1000
	// pageBytesMax ends a page with the item that reaches this size. Clients of earlier releases read up to 16 MiB.
	pageBytesMax = 4 << 20
)

// pageQuery has the parameters that select a page. After is the cursor that the previous page returned as "next".
type pageQuery struct {
	Count int    `json:"count"`
	After string `json:"after"`
}

// count returns how many items the page may have, or a bad_request if Count is out of range.
func (q *pageQuery) count() (int, error) {
	if q.Count < 0 || q.Count > pageMax {
		return 0, badRequest("count", "count must be from 1 to %d", pageMax)
	}
	return cmp.Or(q.Count, pageDefault), nil
}

// page makes a page of a list. next is the cursor for the following page, or "" on the last page.
func page[T any](items []T, next string) list[T] {
	if items == nil {
		items = []T{}
	}
	if next == "" {
		return list[T]{Items: items}
	}
	return list[T]{Items: items, Next: &next}
}

// pager fills a page up to count items and pageBytesMax. Add only items that the user may see. The cursor is the key of
// an added item, so it then reveals nothing about hidden items.
type pager struct {
	count int
	items []json.RawMessage
	bytes int
	// last is the key of the last item.
	last string
	// next is the cursor for the following page. It is empty until an item does not fit.
	next string
}

// NewPager returns an empty page with room for count items.
func NewPager(count int) *pager { return &pager{count: count} }

// add adds an item, whose key may become the cursor. If the page is full, it adds nothing and returns false.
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

// send answers with the page.
func (p *pager) send(w http.ResponseWriter) error {
	return sendJSON(w, http.StatusOK, page(p.items, p.next))
}

// sendSemaphores answers with a page of the semaphores that begin with prefix and that the user may see. describe
// converts each semaphore to an item.
func sendSemaphores[T any](
	s *Server, w http.ResponseWriter, who *auth.Principal, q pageQuery, prefix string, describe func(*engine.Semaphore) T,
) error {
	count, err := q.count()
	if err != nil {
		return err
	}
	// A token for ci/* sees no other names, so the scan can skip them.
	if tokenPrefix := commonPrefix(who.Semaphores); strings.HasPrefix(tokenPrefix, prefix) {
		prefix = tokenPrefix
	}
	p := NewPager(count)
	after := q.After
	// One extra item shows whether there is a next page. Further batches are needed only if some names are hidden.
	for batch := count + 1; ; batch = pageMax {
		found, more, err := s.engine.AllSemaphores(s.ctx, prefix, after, batch)
		if err != nil {
			return err
		}
		for i := range found {
			after = found[i].Name
			if !who.Sees(after) {
				continue
			}
			if !p.add(after, describe(&found[i])) {
				return p.send(w)
			}
		}
		if !more {
			return p.send(w)
		}
	}
}

// commonPrefix returns the prefix that all names which match any of the patterns share: "ci/" for ci/a* and ci/b.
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

// briefOf is like semaphoreOf, but leaves out the budgets, slots and other Limits that come from a template. They are
// the same for all of the template's semaphores, and may be large.
func briefOf(s *engine.Semaphore) semaphore {
	brief := *s
	if s.Template != "" {
		brief.Definition.Limits = nil
	}
	return semaphoreOf(&brief)
}

// list is one page of items.
type list[T any] struct {
	// The items on this page.
	Items []T `json:"items"`
	// Pass this value as `after` to get the next page. It is null on the last page.
	Next *string `json:"next" extensions:"x-nullable"`

	// Sentences about the parameters that were ignored because the list does not know them.
	Warnings []string `json:"warnings,omitempty"`
}
