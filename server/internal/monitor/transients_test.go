package monitor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/assert"
)

// countAdmitted offers a thousand new names with this prefix, and returns how many of them may have a label.
func countAdmitted(m *Monitor, prefix string) (admitted int) {
	for i := range 1000 {
		if m.transients.admit(fmt.Sprint(prefix, i)) {
			admitted++
		}
	}
	return admitted
}

func refillFor(m *Monitor, span time.Duration) {
	m.admitNewcomers(nil, &Ranking[struct{}]{Size: 1}, span)
}

func TestTheAllowanceGains100LabelsAnHourAndKeepsAtMost100(t *testing.T) {
	t.Parallel()
	m := New(Config{})
	assert.Equal(t, "the labels at the start", countAdmitted(m, "first"), 100)

	for _, step := range []struct {
		quiet time.Duration
		want  int
	}{{30 * time.Second, 0}, {10 * time.Second, 1}, {30 * time.Minute, 50}, {24 * time.Hour, 100}} {
		refillFor(m, step.quiet)
		after := fmt.Sprint("the labels after ", step.quiet)
		assert.Equal(t, after, countAdmitted(m, after), step.want)
	}
}

func TestANameNeedsNoNewLabelUntilItHasHadNoneForAnHour(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		m := New(Config{})
		for range 10 {
			m.transients.admit("kept")
			m.transients.admit("dropped")
		}
		assert.Equal(t, "the labels left for others", countAdmitted(m, "visitor"), 98)

		time.Sleep(59 * time.Minute)
		m.relabel([]Ranked[struct{}]{{Name: "kept"}}, nil)
		assert.Equal(t, "dropped is admitted after 59 minutes", m.transients.admit("dropped"), true)

		time.Sleep(2 * time.Minute)
		m.relabel(nil, nil)
		assert.Equal(t, "dropped is admitted after 61 minutes", m.transients.admit("dropped"), false)
		assert.Equal(t, "kept is admitted 2 minutes after its label", m.transients.admit("kept"), true)
	})
}

func TestAScarceLabelGoesToTheBusiestNewcomer(t *testing.T) {
	t.Parallel()
	m := New(Config{})
	countAdmitted(m, "visitor")
	newcomers, labelled := Ranking[struct{}]{Size: 10}, Ranking[struct{}]{Size: 10}
	newcomers.Offer("quiet", 1, struct{}{})
	newcomers.Offer("busy", 50, struct{}{})
	newcomers.Offer("rare", 2, struct{}{})

	m.admitNewcomers(newcomers.Best(), &labelled, time.Minute)

	var names []string
	for _, name := range labelled.Best() {
		names = append(names, name.Name)
	}
	assert.Equal(t, "the labels", names, []string{"busy"})
}

func TestOnlyTheFirstEventOfATransientNameAsksTheAllowance(t *testing.T) {
	t.Parallel()
	m := meter{Monitor: New(Config{}), isTransient: func(name string) bool { return strings.HasPrefix(name, "login/") }}
	m.active["login/seen"] = activity{}

	assert.Equal(t, "a lock may have a label", m.mayLabel("lock"), true)
	assert.Equal(t, "a new visitor may have a label", m.mayLabel("login/new"), true)
	assert.Equal(t, "a visitor may have a label at its second event", m.mayLabel("login/seen"), false)
	assert.Equal(t, "the labels left for others", countAdmitted(m.Monitor, "visitor"), 99)
	assert.Equal(t, "a lock may have a label without an allowance", m.mayLabel("other lock"), true)
	assert.Equal(t, "a visitor may have a label without an allowance", m.mayLabel("login/late"), false)
}
