package semaphore

import (
	"time"

	"github.com/tidwall/btree"

	"github.com/permitd/permitd/engine/internal/budget"
)

// clock owns the time, the sequence and the alarms. State and all its parts embed the same clock.
//
// Invariant: the time never goes back, and an alarm is in alarms exactly while it is set.
type clock struct {
	// now is the latest time that a call has passed in.
	now time.Duration
	// alarmLateness is how long ago the alarm that is firing was due, up to budget.LateMax. Otherwise it is 0.
	alarmLateness time.Duration
	// sequence numbers requests and alarms.
	sequence int64
	alarms   *btree.BTreeG[*alarm]
}

// alarm is something to do at a time. One alarm can stand for many deadlines: if a semaphore's leases end at 10 s and
// 30 s, its alarm is set to 10 s, and stays there when that lease is released. So it may fire early. fire must check
// what is due, and set the alarm again.
type alarm struct {
	at       time.Duration
	set      bool
	sequence int64
	fire     func()
}

func firesBefore(a, b *alarm) bool { return a.at < b.at || (a.at == b.at && a.sequence < b.sequence) }

// setAlarm sets an alarm, unless it is set to an earlier time.
func (c *clock) setAlarm(a *alarm, at time.Duration) {
	if at == Never || (a.set && a.at <= at) {
		return
	}
	c.stopAlarm(a)
	if a.sequence == 0 {
		a.sequence = c.nextSequence()
	}
	a.at = at
	a.set = true
	c.alarms.Set(a)
}

func (c *clock) stopAlarm(a *alarm) {
	if a.set {
		c.alarms.Delete(a)
		a.set = false
	}
}

// advance moves the time to now, unless that is in the past. It fires the alarms that are due, the earliest first, and
// calls afterEach after each one.
func (c *clock) advance(now time.Duration, afterEach func()) {
	c.now = max(c.now, now)
	for {
		a, ok := c.alarms.Min()
		if !ok || a.at > c.now {
			return
		}
		c.stopAlarm(a)
		c.alarmLateness = min(c.now-a.at, budget.LateMax)
		a.fire()
		afterEach()
		c.alarmLateness = 0
	}
}

// nextSequence returns a number that is higher than all before it.
func (c *clock) nextSequence() int64 {
	c.sequence++
	return c.sequence
}

// Work that grows with the number of waiters or semaphores is done in slices, so that grants go on in between.
const (
	itemsPerSlice = 250
	slicePause    = time.Millisecond
)
