package server

import rules "github.com/permitd/permitd/engine/semaphore"

// observation is what a semaphore or a template with observe_only has seen.
type observation struct {
	ForMS     int64            `json:"for_ms"`     // The milliseconds that the counts cover: since observing began, or since this leader was elected.
	Requests  int64            `json:"requests"`   // How many requests were granted.
	OverLimit int64            `json:"over_limit"` // How many of those requests would have been held back.
	ByCause   map[string]int64 `json:"by_cause"`   // That number for each cause: `permits`, `budget`, `share` and `share_budget`.
	Top       []nameCount      `json:"top"`        // The ten tenants, or semaphores of a template, that were over the limit most often.

	TopShares []nameCount `json:"top_shares,omitempty"` // For a template with `share_by`, the ten tenants that were over the limit most often, in all its semaphores together.
}

// nameCount says how often a share or a name was over the limit. Once more than 64 have been, count may be too low.
type nameCount struct {
	Name  string `json:"name"`  // The name of the tenant or semaphore.
	Count int64  `json:"count"` // How often it was over the limit. Once more than 64 names were over the limit, this may be too low.
}

func observationOf(o *rules.Observation) *observation {
	if o == nil {
		return nil
	}
	out := &observation{o.For.Milliseconds(), o.Requests, o.OverLimit, o.ByCause, []nameCount{}, nil}
	for _, top := range o.Top {
		out.Top = append(out.Top, nameCount(top))
	}
	for _, top := range o.TopShares {
		out.TopShares = append(out.TopShares, nameCount(top))
	}
	return out
}
