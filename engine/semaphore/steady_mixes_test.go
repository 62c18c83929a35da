package semaphore

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"
)

// Random semaphores serve random streams, while an operator promotes and pauses, and leaders fail. With -v, the test
// prints each stream's grants. Compare those before and after a change of the rules, to see who loses by it.
func TestSimulationOfSteadyLoad(t *testing.T) {
	longIfRacing(t)
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		m := &steadyMix{steadyLoad: newSteadyLoad(t, random), features: map[string]bool{}}
		m.populate()

		for range 6 {
			m.watch(m.starvesAfter / 8)
			m.disturb()
		}
		m.watch(2 * m.starvesAfter)
	})
}

// steadyMix draws a steady load.
type steadyMix struct {
	*steadyLoad
	// features says which features this mix uses. Half are left out, because one feature can hide another's fault.
	features   map[string]bool
	hasTenants bool
	// common names the semaphores that any stream may want.
	common []string
}

// uses returns true once in oneIn calls if the mix has the feature, and otherwise never.
func (m *steadyMix) uses(feature string, oneIn int) bool {
	if _, drawn := m.features[feature]; !drawn {
		m.features[feature] = m.random.oneIn(2)
	}
	return m.features[feature] && m.random.oneIn(oneIn)
}

// populate draws the semaphores and the streams.
func (m *steadyMix) populate() {
	m.hasTenants = m.random.oneIn(3)
	m.common = []string{"a", "b", "c", "d"}[:2+m.random.IntN(3)]
	if m.hasTenants {
		m.common = m.common[:1]
	}
	for _, name := range m.common {
		m.put(name, m.drawDefinition())
	}
	streams := 3 + m.random.IntN(5)
	hasBundles := !m.hasTenants && m.uses("bundles", 6)
	if hasBundles {
		streams += 2 * bundleMin
	}
	longestHold := 20 * time.Second
	for i := range streams {
		s := m.drawStream(fmt.Sprint("s", i))
		if !m.hasTenants && (hasBundles && i > 3 || m.uses("own locks", 3)) {
			m.put("own/"+s.name, Definition{Limit: 1})
			s.wants += " own/" + s.name
		}
		if hasBundles {
			s.workers = min(s.workers, 1)
		} else if m.uses("long jobs", 4) {
			s.hold = 100 * time.Second
		}
		longestHold = max(longestHold, s.hold)
		m.add(s)
	}
	const longestRefill = 20 * time.Second
	m.starvesAfter = 10 * (longestHold*3/2 + longestRefill)
}

func (m *steadyMix) drawDefinition() Definition {
	d := Definition{Limit: pick(m.random, 1, 2, 4, 8), Limits: &Limits{}}
	if m.uses("budgets", 1) && !m.random.oneIn(3) {
		d.Limits.Budgets = rate(pick[int64](m.random, 2, 5), time.Second, pick[int64](m.random, 10, 10, 40))
		d.Limit = pick(m.random, 0, d.Limit)
	}
	if d.Limit > 0 && m.uses("min_hold", 3) {
		d.MinHold = 10 * time.Second
	}
	if d.Limit > 2 && m.uses("slots", 2) {
		d.Limits.Slots = strings.Split("pqrstuvw", "")[:d.Limit]
		d.Limits.DisabledSlots = []string{"p"}
	}
	if !m.hasTenants {
		return d
	}
	d.ShareBy = "tenant"
	if m.uses("caps", 1) {
		d.TenantMax = d.Limit / 2
	}
	if m.uses("own budgets", 1) {
		d.Limits.TenantBudgets = map[string]map[string]Budget{"*": rate(1, time.Second, 20)}
	}
	return d
}

func (m *steadyMix) drawWants() string {
	count := 1
	if !m.hasTenants && m.random.oneIn(2) {
		count = 2 + m.random.IntN(len(m.common)-1)
	}
	var wants []string
	for _, i := range m.random.Perm(len(m.common))[:count] {
		weight := 1
		if d := m.definitions[m.common[i]]; d.Limit > 0 && m.uses("weights", 2) {
			most := cmp.Or(d.TenantMax, d.EnabledSlots())
			weight = pick(m.random, most, 1+m.random.IntN(most))
		}
		wants = append(wants, fmt.Sprint(m.common[i], "=", weight))
	}
	return strings.Join(wants, " ")
}

func (m *steadyMix) drawStream(name string) stream {
	s := stream{
		name: name, tenant: fmt.Sprint(m.random.IntN(5)), wants: m.drawWants(), workers: pick(m.random, 1, 1, 2, 6),
		hold: pick(m.random, 3*time.Second, 8*time.Second, 20*time.Second), cost: pick[int64](m.random, 2, 4, 10),
	}
	if m.uses("arrivals", 2) {
		s.workers, s.interval = 0, pick(m.random, 5*time.Second, 30*time.Second)
	}
	if m.uses("priorities", 3) {
		s.priority = pick(m.random, -3, 3)
	}
	if m.uses("real costs", 2) {
		s.used = pick(m.random, 1, 2*s.cost, 10)
	}
	if m.uses("backoffs", 3) {
		s.backoff = 10 * time.Second
	}
	if m.uses("new tenants", 4) {
		s.tenant = newTenants
	}
	for _, style := range []callStyle{shortCalls, polling, consuming, superseding, reconnects} {
		if s.style == oneCall && m.uses(string(style), 3) {
			s.style = style
			s.call = pick(m.random, 2*time.Second, 10*time.Second)
			s.gap = promptly
		}
	}
	if s.style == superseding {
		s.workers, s.interval = 0, 30*time.Second
	}
	if s.style == polling || s.style == shortCalls && m.uses("sleeps", 1) {
		s.gap = pick(m.random, time.Second, 10*time.Second)
	}
	return s
}

// disturb may promote a job, pause a semaphore for a while, and change the leader.
func (m *steadyMix) disturb() {
	if n := m.random.Int(); m.uses("promotions", 2) && len(m.waiting) > 0 {
		m.promote(m.waiting[n%len(m.waiting)])
	}
	if name := pick(m.random, m.common...); m.uses("pauses", 3) {
		d := m.definitions[name]
		d.Paused = true
		m.put(name, d)
		m.watch(2 * patience)
		d.Paused = false
		m.put(name, d)
	}
	if m.uses("failovers", 2) {
		m.changeLeader()
	}
}
