package semaphore

import (
	"slices"
	"strconv"
	"time"

	"github.com/permitd/permitd/engine/internal/codec"
)

// changes owns the lists of dirty records, and the batch that State.Take returns. It also remembers the fence and two
// other numbers as they were last written, so that it writes each only after a change. records.go has the records'
// format.
//
// Invariant: a semaphore or a request is in a list once, and exactly while that record is marked as changed.
type changes struct {
	*clock

	encoder    codec.Encoder
	semaphores []*semaphore
	usages     []*semaphore
	requests   []*request
	// batch is what State.Batch returns.
	batch int64
	// fence, emptied and longest are the numbers as they were last written.
	fence   int64
	emptied time.Duration
	longest time.Duration
	// longestAt is when longest was written.
	longestAt time.Duration
	// others has the records that were encoded when they changed, such as templates and tombstones.
	others []Change
	// written is the batch that State.records builds and returns.
	written []Change
}

// Change is a record that has changed; "" as its value deletes it.
type Change struct{ Key, Value string }

// set queues an encoded record for the next batch. The value "" deletes the record.
func (c *changes) set(key, value string) { c.others = append(c.others, Change{key, value}) }

// write adds a record to the batch that is being built, so it may only be called from within State.records.
func (c *changes) write(key, value string) { c.written = append(c.written, Change{key, value}) }

// recorded tracks the stored record of the semaphore or request of which it is a part.
type recorded struct {
	// changed says that the record is dirty, and that its owner is listed in State.changes.
	changed bool
	// written says that the record exists, so it has to be deleted with its owner.
	written bool
}

// write sets the record, or deletes it if value is "".
func (r *recorded) write(c *changes, key, value string) {
	if value != "" || r.written {
		c.write(key, value)
	}
	r.changed = false
	r.written = value != ""
}

func (c *changes) markLeaseDirty(r *request) {
	if !r.changed {
		r.changed = true
		c.requests = append(c.requests, r)
	}
}

func (c *changes) markSemaphoreDirty(sem *semaphore) {
	if !sem.changed {
		sem.changed = true
		c.semaphores = append(c.semaphores, sem)
	}
}

// hasUsage reports whether sem needs a usageRecord.
func (c *changes) hasUsage(sem *semaphore) bool {
	backsOff := c.now < sem.budgets.BackoffUntil()
	return sem.def.Limits != nil || sem.hasAddedRates() || backsOff || sem.longWaiters(c.now).Count > 0
}

func (c *changes) markUsageDirty(sem *semaphore) {
	if !sem.usage.changed && (c.hasUsage(sem) || sem.usage.written) {
		sem.usage.changed = true
		c.usages = append(c.usages, sem)
	}
}

// beginBatch starts the next batch. The former one is invalid from now on.
func (c *changes) beginBatch() {
	c.batch++
	c.written = c.written[:0]
}

// writeOthersFirst puts the records from set at the front of the batch.
func (c *changes) writeOthersFirst() { c.written = slices.Insert(c.written, 0, c.others...) }

// clearDirty empties the lists of what has changed, once all of it is in the batch.
func (c *changes) clearDirty() {
	clear(c.semaphores)
	clear(c.requests)
	clear(c.usages)
	c.semaphores = c.semaphores[:0]
	c.requests = c.requests[:0]
	c.usages = c.usages[:0]
	c.others = nil
}

// writeEmptied adds the record emptiedKey to the batch, if it has changed.
func (c *changes) writeEmptied(emptied time.Duration) {
	if emptied != c.emptied {
		c.emptied = emptied
		c.write(emptiedKey, strconv.FormatInt(int64(emptied), 10))
	}
}

// writeFence adds the record fenceKey to the batch, if it has changed.
func (c *changes) writeFence(fence int64) {
	if fence != c.fence {
		c.fence = fence
		c.write(fenceKey, strconv.FormatInt(fence, 10))
	}
}

// longestKept is how long the record longestKey keeps a value before it may be lowered. Otherwise the record would be
// written for each lease that comes and goes.
const longestKept = time.Minute

// writeLongest adds the record longestKey to the batch, if longest has grown or the record may shrink. Until
// recoveryEnd, which ends the pause after a loss of data, the record also covers the leases that were lost.
func (c *changes) writeLongest(longest, recoveryEnd time.Duration) {
	mayShrink := c.now >= c.longestAt+longestKept && c.now >= recoveryEnd
	if longest > c.longest || (longest < c.longest && mayShrink) {
		c.longest = longest
		c.longestAt = c.now
		roundedUp := (longest + time.Millisecond - 1).Milliseconds()
		c.write(longestKey, strconv.FormatInt(roundedUp, 10))
	}
}
