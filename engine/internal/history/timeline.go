package history

import (
	"slices"
	"time"
)

const (
	epochsMax = 200
	gapsMax   = 20
	driftMax  = 50 * time.Millisecond
)

// Timeline says when leases were recorded, and turns the leader's clock, which stands still while nobody leads, into
// wall time. Its JSON is a part of the storage format.
//
// It keeps a table of clock readings, because "now minus its age" would move the start of a lease by the length of
// every outage that it lived through.
type Timeline struct {
	Began  time.Time `json:"began"`
	Gaps   []Gap     `json:"gaps"`
	Epochs []epoch   `json:"epochs"`
}

// Gap is a time in which leases ended that may not have been recorded.
type Gap struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// epoch is a reading of both clocks. It holds until the next one.
type epoch struct {
	Clock time.Duration `json:"clock"`
	Wall  int64         `json:"wall"` // Wall is in Unix nanoseconds.
}

// Wall returns when the leader's clock showed a time, to the millisecond; zero before the first Sync.
func (t *Timeline) Wall(clock time.Duration) time.Time {
	for i, e := range slices.Backward(t.Epochs) {
		if e.Clock <= clock || i == 0 {
			return time.UnixMilli((e.Wall + int64(clock-e.Clock)) / 1e6)
		}
	}
	return time.Time{}
}

// Drifted reports whether a reading of both clocks calls for Sync.
func (t *Timeline) Drifted(clock time.Duration, wall time.Time) bool {
	return wall.Sub(t.Wall(clock)).Abs() > driftMax
}

// Sync notes a reading of both clocks.
func (t *Timeline) Sync(clock time.Duration, wall time.Time) {
	t.Epochs = slices.DeleteFunc(t.Epochs, func(e epoch) bool { return e.Clock >= clock })
	t.Epochs = append(t.Epochs[max(0, len(t.Epochs)+1-epochsMax):], epoch{clock, wall.UnixNano()})
	if t.Began.IsZero() {
		t.Began = t.Wall(clock)
	}
}

// AddGap notes a gap. When there are too many, the history counts as complete only after the oldest.
func (t *Timeline) AddGap(from, to time.Time) {
	t.Gaps = append(t.Gaps, Gap{from, to})
	if len(t.Gaps) > gapsMax {
		t.Began = t.Gaps[0].To
		t.Gaps = t.Gaps[1:]
	}
}
