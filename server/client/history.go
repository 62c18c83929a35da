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
	Items         []HistoryEntry `json:"items"`          // the oldest grant first
	CompleteSince time.Time      `json:"complete_since"` // leases that ended earlier may be missing
	Gaps          []HistoryGap   `json:"gaps"`           // so may those that ended in these times
	Stored        bool           `json:"stored"`         // false: new entries are only in the leader's memory
}

// HistoryGap is a time for which a leader failed to store the leases that ended.
type HistoryGap struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// HistoryEntry is what a lease held of a semaphore, and when.
type HistoryEntry struct {
	ID        string           `json:"id"`
	Fence     int64            `json:"fence"`
	Slots     []int            `json:"slots"`
	SlotNames []string         `json:"slot_names,omitempty"`
	Holder    string           `json:"holder"`
	Principal string           `json:"principal"`
	Address   string           `json:"address"`
	Share     string           `json:"share,omitempty"`
	Cost      map[string]int64 `json:"cost,omitempty"` // as the release corrected it
	WaitedMS  int64            `json:"waited_ms"`
	GrantedAt time.Time        `json:"granted_at"`
	EndedAt   time.Time        `json:"ended_at,omitzero"` // zero while it is held
	HeldMS    int64            `json:"held_ms"`
	Outcome   string           `json:"outcome"` // held, released, expired, broken, deleted; shrunk: these slots were given back, others kept
	Revoked   bool             `json:"revoked,omitempty"`
	Reason    string           `json:"reason,omitempty"` // of a break or a revocation
}

// History returns the leases that held a semaphore at any time from since to until, both included. A zero time is no bound. The
// semaphore need not exist any more.
func (c *Client) History(ctx context.Context, semaphore string, since, until time.Time) (History, error) {
	query := url.Values{"count": {"1000"}}
	for name, t := range map[string]time.Time{"since": since, "until": until} {
		if !t.IsZero() {
			query.Set(name, t.UTC().Format(time.RFC3339Nano))
		}
	}
	items := []HistoryEntry{}
	for {
		page, err := answer[struct {
			History
			Next string `json:"next"`
		}](ctx, c, http.MethodGet, path("semaphores", semaphore, "/history", query), nil, nil)
		if err != nil {
			return History{}, err
		}
		if items = append(items, page.Items...); page.Next == "" {
			slices.Reverse(items)
			page.Items = items
			return page.History, nil
		}
		query.Set("after", page.Next)
	}
}
