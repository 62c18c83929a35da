package monitor

import (
	"time"

	"github.com/permitd/permitd/engine"
)

// A program that calls consume("login/" + user, rate="5/m") makes a name for each visitor, which is forgotten a minute
// later. Config.Semaphores limits the labels of one scrape, but Prometheus keeps every series that it has ever seen. So
// such transient names have an allowance of new labels, which is a token bucket.
//
// A program with a few rates never uses up the allowance. Visitors do, and Track then gives each further label to the
// name that is in trouble or the busiest. A name that has had a label within the last hour needs no new one, so a
// quiet rate keeps its series although it is forgotten between its calls.

// transientLabelsPerHour is the rate of the allowance, and also its burst. A label makes about 33 series.
const transientLabelsPerHour = 100

// transients decides which transient names may have a label. Monitor.mu guards it.
type transients struct {
	allowance float64
	// labelledAt says when each admitted name last had its label.
	labelledAt map[string]time.Time
}

// hasCallersRate reports whether a semaphore has a budget, but neither a declaration nor a template. Unlike
// semaphore.State.IsTransient, that includes a name that waits to be adopted.
func hasCallersRate(s *engine.Semaphore) bool {
	return !s.Declared && s.Template == "" && s.Definition.HasBudgets()
}

// mayLabel reports whether an event may give a semaphore its label. The caller must hold mu.
//
// Calling isTransient for each event would slow a visitor's consume by 3%. So only the first event since the last
// sample decides, and Spent does without that call while the allowance is used up.
func (m meter) mayLabel(semaphore string) bool {
	if _, decided := m.active[semaphore]; decided {
		return false
	}
	return !m.isTransient(semaphore) || m.transients.admit(semaphore)
}

// admit reports whether a name may have a label, and takes a new label from the allowance.
func (t *transients) admit(name string) bool {
	_, known := t.labelledAt[name]
	if !known && t.allowance >= 1 {
		t.allowance--
		t.labelledAt[name] = time.Now()
		return true
	}
	return known
}

// remember notes which names have a label now, and forgets those that have had none for an hour.
func (t *transients) remember(labelled tallies) {
	now := time.Now()
	for name, at := range t.labelledAt {
		if labelled[name] != nil {
			t.labelledAt[name] = now
		} else if now.Sub(at) > time.Hour {
			delete(t.labelledAt, name)
		}
	}
}

// admitNewcomers refills the allowance for the time span, and lets the newcomers that it admits compete in labelled.
// Both happen under one lock, or the next visitor would take the label before a better newcomer.
func (m *Monitor) admitNewcomers(newcomers []Ranked[struct{}], labelled *Ranking[struct{}], span time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	t := &m.transients
	t.allowance = min(transientLabelsPerHour, t.allowance+span.Hours()*transientLabelsPerHour)
	for _, c := range newcomers {
		if t.admit(c.Name) {
			labelled.Offer(c.Name, c.score, c.Item)
		}
	}
}
