package client

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"time"
)

// History is the recent leases of a semaphore.
type History struct {
	// Items has the entries, the oldest grant first.
	Items []HistoryEntry `json:"items"`
	// CompleteSince is the time before which ended leases may be missing.
	CompleteSince time.Time `json:"complete_since"`
	// Gaps are further times in which ended leases may be missing.
	Gaps []HistoryGap `json:"gaps"`
	// Stored is false if new entries are only in the leader's memory.
	Stored bool `json:"stored"`
}

// HistoryGap is a time for which a leader failed to store the leases that ended.
type HistoryGap struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// HistoryEntry is what a lease held of a semaphore, and when.
type HistoryEntry struct {
	ID        string   `json:"id"`
	Fence     int64    `json:"fence"`
	Slots     []int    `json:"slots"`
	SlotNames []string `json:"slot_names,omitempty"`
	Holder    string   `json:"holder"`
	Principal string   `json:"principal"`
	Address   string   `json:"address"`
	Share     string   `json:"share,omitempty"`
	// Cost is the cost by budget, as the release corrected it.
	Cost      map[string]int64 `json:"cost,omitempty"`
	WaitedMS  int64            `json:"waited_ms"`
	GrantedAt time.Time        `json:"granted_at"`
	// EndedAt is zero while the lease is held.
	EndedAt time.Time `json:"ended_at,omitzero"`
	HeldMS  int64     `json:"held_ms"`
	// Outcome is held, released, expired, broken, deleted or shrunk. Shrunk means that these slots were given back and
	// others kept.
	Outcome string `json:"outcome"`
	Revoked bool   `json:"revoked,omitempty"`
	// Reason says why the lease was broken or revoked.
	Reason string `json:"reason,omitempty"`
	// FirstID is the same as LeaseInfo.FirstID.
	FirstID string `json:"first_id,omitempty"`
}

// History returns the leases that held a semaphore at any time from since to until, both included. A zero time is no
// bound. The semaphore need not exist any more.
func (c *Client) History(ctx context.Context, semaphore string, since, until time.Time) (History, error) {
	query := url.Values{"count": {"1000"}}
	for name, t := range map[string]time.Time{"since": since, "until": until} {
		if !t.IsZero() {
			query.Set(name, t.UTC().Format(time.RFC3339Nano))
		}
	}
	items := []HistoryEntry{}
	for {
		page, err := doJSON[struct {
			History
			Next string `json:"next"`
		}](ctx, c, http.MethodGet, resourcePath("semaphores", semaphore, "/history", query), nil, nil)
		if err != nil {
			return History{}, err
		}
		items = append(items, page.Items...)
		if page.Next == "" {
			slices.Reverse(items)
			page.Items = items
			return page.History, nil
		}
		query.Set("after", page.Next)
	}
}
