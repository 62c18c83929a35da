// Package observation keeps the results of a limit on trial (observe_only): how many requests it would have held back,
// and who made most of them. Its memory is bounded.
package observation

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	trackedMax = 64  // trackedMax is how many names a Counter keeps.
	listedMax  = 10  // listedMax is how many names an Observation lists.
	nameMax    = 200 // nameMax is how many characters of a name are kept. A tenant's name may be any text.
)

// Observation is what a semaphore or template with observe_only has counted.
type Observation struct {
	// For is the time since this leader began, or since observing was switched on.
	For time.Duration
	// Requests counts the granted requests.
	Requests int64
	// OverLimit counts those of them that were over a limit.
	OverLimit int64
	// ByCause splits OverLimit by cause: permits, budget, share or share_budget.
	ByCause map[string]int64
	// Top lists the tenants, or the semaphores of a template, that were over a limit most often. It has up to
	// 10 entries, with the highest count first.
	Top []NameCount
	// TopTenants is that list for the tenants of a template, each counted over all of its semaphores.
	TopTenants []NameCount
}

// NameCount says how often a tenant or a semaphore was over a limit. Among more than 64 names, Count may be too low.
type NameCount struct {
	Name  string
	Count int64
}

// Counter makes an Observation. A nil one counts nothing. It is not safe for concurrent use.
type Counter struct {
	since    time.Duration
	requests int64
	byCause  map[string]int64
	names    ranking
	tenants  ranking
}

// ranking finds the most frequent of many names.
type ranking []tracked

// tracked is an entry of the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005). In a full ranking, a new
// name replaces the entry with the lowest sum of Count and inherited, and inherits that sum. So each name that makes up
// more than 1/trackedMax of all counts is kept. Only Count is reported.
type tracked struct {
	NameCount
	inherited int64
}

// NewCounter returns a counter that begins now.
func NewCounter(now time.Duration) *Counter { return &Counter{since: now, byCause: map[string]int64{}} }

// Add counts a request. cause is "" if it was within the limits, and name is "" if nobody in particular made it. name
// counts for Top, and tenant for TopTenants.
func (c *Counter) Add(cause, name, tenant string) {
	if c == nil {
		return
	}
	c.requests++
	if cause == "" {
		return
	}
	c.byCause[cause]++
	c.names.add(name)
	c.tenants.add(tenant)
}

// add counts a name unless it is empty.
func (r *ranking) add(name string) {
	if len(name) > nameMax {
		name = fmt.Sprintf("%.*s", nameMax, name)
	}
	if name != "" {
		r.track(name).Count++
	}
}

// track returns the entry of a name, and makes room for it if it has none.
func (r *ranking) track(name string) *tracked {
	var lowest *tracked
	for i := range *r {
		t := &(*r)[i]
		if t.Name == name {
			return t
		}
		if lowest == nil || t.Count+t.inherited < lowest.Count+lowest.inherited {
			lowest = t
		}
	}
	if len(*r) < trackedMax {
		*r = append(*r, tracked{})
		lowest = &(*r)[len(*r)-1]
	}
	*lowest = tracked{NameCount{Name: name}, lowest.Count + lowest.inherited}
	return lowest
}

// Observation returns a copy of the counts; nil for a nil counter.
func (c *Counter) Observation(now time.Duration) *Observation {
	if c == nil {
		return nil
	}
	o := &Observation{
		For:        now - c.since,
		Requests:   c.requests,
		ByCause:    maps.Clone(c.byCause),
		Top:        c.names.top(),
		TopTenants: c.tenants.top(),
	}
	for _, n := range c.byCause {
		o.OverLimit += n
	}
	return o
}

// top returns the most frequent names, the most frequent first.
func (r *ranking) top() (list []NameCount) {
	for _, t := range *r {
		list = append(list, t.NameCount)
	}
	slices.SortFunc(list, func(a, b NameCount) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Name, b.Name))
	})
	return list[:min(len(list), listedMax)]
}
