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
// It keeps a table of readings of both clocks. Say a lease begins at 12:00, and then nobody leads for 5 minutes. At
// 12:10 the lease is 5 minutes old on the leader's clock, so subtracting its age would put its start at 12:05.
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
	excess := max(0, len(t.Epochs)+1-epochsMax)
	t.Epochs = append(t.Epochs[excess:], epoch{clock, wall.UnixNano()})
	if t.Began.IsZero() {
		t.Began = t.Wall(clock)
	}
}

// AddGap notes a gap. Beyond gapsMax, it drops the oldest gap, and the history then begins at that gap's end.
func (t *Timeline) AddGap(from, to time.Time) {
	t.Gaps = append(t.Gaps, Gap{from, to})
	if len(t.Gaps) > gapsMax {
		t.Began = t.Gaps[0].To
		t.Gaps = t.Gaps[1:]
	}
}
