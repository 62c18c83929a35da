package client

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"time"
)

// Limits are the lists and maps of a Definition, which has them behind a pointer so that it can be compared.
type Limits struct {
	Budgets        map[string]Budget `json:"budgets,omitempty" yaml:"budgets,omitempty"`                 // by name, at most 8
	ShareOverrides map[string]int    `json:"share_overrides,omitempty" yaml:"share_overrides,omitempty"` // replaces ShareMax for these shares
	Slots          []string          `json:"slots,omitempty" yaml:"slots,omitempty"`                     // names of the permits; their number is the limit
	DisabledSlots  []string          `json:"disabled_slots,omitempty" yaml:"disabled_slots,omitempty"`   // not granted again: names, or numbers if there are no Slots

	// ShareBudgets are the budgets that each share has for itself: those under its name, or else those under "*".
	ShareBudgets map[string]map[string]Budget `json:"share_budgets,omitempty" yaml:"share_budgets,omitempty"`
}

// Budget is a token bucket with Rate, or a calendar quota with Quota and Per.
type Budget struct {
	Rate string `json:"rate,omitempty" yaml:"rate,omitempty"` // AMOUNT/DURATION, such as 500/1m
	// Burst is the most that the bucket holds. Default: the amount of Rate.
	Burst int64 `json:"burst,omitempty" yaml:"burst,omitempty"`

	// Quota is the amount that is available anew at the start of each Per.
	Quota int64  `json:"quota,omitempty" yaml:"quota,omitempty"`
	Per   string `json:"per,omitempty" yaml:"per,omitempty"` // hour, day or month
	// Zone is the time zone of Per, such as America/Los_Angeles. Default: UTC.
	Zone string `json:"zone,omitempty" yaml:"zone,omitempty"`
	// Counts is the key of Request.Cost that this budget is charged. Default: the budget's own name.
	Counts string `json:"counts,omitempty" yaml:"counts,omitempty"`
	// DebtMax is the largest debt, which arises when work uses more than it paid for. If it is set, a debt this large also stops requests
	// that cost 0. Default: one Burst or Quota.
	DebtMax int64 `json:"debt_max,omitempty" yaml:"debt_max,omitempty"`
}

// Balance is what remains of a budget after a grant or a refusal.
type Balance struct {
	Remaining int64 `json:"remaining"` // negative: debt
	Quota     int64 `json:"quota"`     // what the budget gives in each WindowMS
	WindowMS  int64 `json:"window_ms"` // a month counts as 30 days
	RefillMS  int64 `json:"refill_ms"` // until there is more to spend; 0: it is full
}

// Refill says which balances to fill. The zero value: all of a semaphore and of its shares.
type Refill struct {
	Budget string `json:"budget,omitempty"` // only those with this name
	Share  string `json:"share,omitempty"`  // only those of this share
	Common bool   `json:"common,omitempty"` // only the common ones, and none of any share; not with Share. A server before 0.6 refuses it
}

// Refill fills budgets of a semaphore and cancels their debt. If there is no such budget, the error is a *Problem of the kind bad_request.
func (c *Client) Refill(ctx context.Context, name string, which Refill) (Semaphore, error) {
	return answer[Semaphore](ctx, c, http.MethodPost, path("semaphores", name, "/refill", nil), nil, which)
}

// RefillTemplate is Refill for all semaphores of a template.
func (c *Client) RefillTemplate(ctx context.Context, pattern string, which Refill) (Template, error) {
	return answer[Template](ctx, c, http.MethodPost, path("templates", pattern, "/refill", nil), nil, which)
}

// Obstacle says why a request waits.
type Obstacle struct {
	Cause    string `json:"cause"`               // permits, budget, backoff, share, reserved, paused, recovering, revoking or other_semaphore
	Budget   string `json:"budget,omitempty"`    // that is short
	Share    string `json:"share,omitempty"`     // that is at its cap
	ShareMax int    `json:"share_max,omitempty"` // that cap
}

// StatusDetail is the state of a semaphore's budgets, shares and slots. Lists of semaphores have only the Balances.
type StatusDetail struct {
	Balances map[string]int64 `json:"balances,omitempty"` // what is left of each budget; negative: debt
	Shares   []ShareStatus    `json:"shares,omitempty"`   // the 100 with the most waiters, then the most permits; then idle ones with a balance
	Slots    []SlotStatus     `json:"slots,omitempty"`    // those that are named or disabled
}

// ShareStatus is a share that holds permits, waits, or has spent of its own budgets.
type ShareStatus struct {
	Name    string `json:"name"`
	Permits int    `json:"permits"` // in use or cooling
	Waiting int    `json:"waiting"`
	Max     int    `json:"max"` // its cap; 0: none

	Balances *map[string]int64 `json:"balances,omitempty"` // what is left of its own budgets, or nil; a pointer keeps the struct comparable
}

// SlotStatus is a slot that is named or disabled.
type SlotStatus struct {
	Number   int    `json:"number"`
	Name     string `json:"name,omitempty"`
	Taken    bool   `json:"taken"` // held or cooling
	Disabled bool   `json:"disabled"`
}

// Template defines every semaphore that matches its pattern and is not declared.
type Template struct {
	Pattern    string     `json:"pattern"` // * stands for any text
	Rev        int64      `json:"rev"`
	ChangedAt  time.Time  `json:"changed_at"`
	ChangedBy  string     `json:"changed_by,omitempty"`
	Definition Definition `json:"definition"`
	Pause      Pause      `json:"pause,omitzero"`    // while it is paused, from storage format 5
	Emptied    bool       `json:"emptied,omitempty"` // a loss of data has emptied the quotas of its names, until RefillTemplate or the next window

	Observed *Observation `json:"observed,omitempty"` // with ObserveOnly: of all its names
}

// Observation is what a semaphore or a template with ObserveOnly has seen.
type Observation struct {
	ForMS     int64            `json:"for_ms"`     // since the leader was elected, or since observing was switched on
	Requests  int64            `json:"requests"`   // that were granted
	OverLimit int64            `json:"over_limit"` // those of them that would have been held back
	ByCause   map[string]int64 `json:"by_cause"`   // OverLimit, by permits, budget, share or share_budget
	Top       []NameCount      `json:"top"`        // up to 10 shares, or names of the template, that were over the limit most often

	// TopShares has up to 10 shares of a template with ShareBy that were over the limit most often, in all its names together.
	TopShares []NameCount `json:"top_shares,omitempty"`
}

// NameCount says how often a share or a name was over the limit. Once more than 64 have been, Count may be too low.
type NameCount struct {
	Name  string `json:"name"`
	Count int64  `json:"count"`
}

// Template reads a template. If there is none, the error is a *Problem of the kind unknown_template.
func (c *Client) Template(ctx context.Context, pattern string) (Template, error) {
	return answer[Template](ctx, c, http.MethodGet, path("templates", pattern, "", nil), nil, nil)
}

// Templates yields all templates, sorted by pattern. The sequence ends after an error.
func (c *Client) Templates(ctx context.Context) iter.Seq2[Template, error] {
	return pages[Template](ctx, c, "/v1/templates", url.Values{})
}

// PutTemplate creates or replaces a template, which applies to existing semaphores at once. ifRev is as for Put.
func (c *Client) PutTemplate(ctx context.Context, pattern string, d Definition, ifRev int64) (Template, error) {
	return answer[Template](ctx, c, http.MethodPut, path("templates", pattern, "", nil), condition(ifRev), d)
}

// PatchTemplate changes fields of a template, as Patch does for a semaphore.
func (c *Client) PatchTemplate(ctx context.Context, pattern string, fields map[string]any) (Template, error) {
	return answer[Template](ctx, c, http.MethodPatch, path("templates", pattern, "", nil), nil, fields)
}

// DeleteTemplate removes a template. No lease ends because of it.
func (c *Client) DeleteTemplate(ctx context.Context, pattern string) error {
	return c.do(ctx, http.MethodDelete, path("templates", pattern, "", nil), nil, nil, nil)
}
