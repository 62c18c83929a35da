// Package history keeps the latest leases that have ended, within a fixed size, so that operators can see who held a
// semaphore. It is plain data: the engine feeds it and stores its records.
//
// Each semaphore has a series of chunks, one record each. Only the newest chunk grows, and only the oldest is dropped.
// Chunks are decoded when somebody asks. Times in integers are Unix milliseconds.
//
// In one log for all, a busy semaphore would push out the others within seconds. A record for each lease would make
// every election read 100,000 more keys. Chunks of 1 KB are few, and cheap to rewrite while they grow.
package history

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// Prefix begins the keys of a Log.
const Prefix = "h/l/"

const (
	forgottenKey = Prefix + "forgotten"

	totalBytesMax  = 4 << 20
	seriesBytesMax = 512 << 10
	seriesMax      = 2000
	ageMax         = 30 * 24 * time.Hour
	chunkBytes     = 1000 // chunkBytes is the size beyond which a chunk takes no further entry.
	chunkOverhead  = 100  // chunkOverhead is the bytes of a record besides the name and the entries.
	batchBytes     = 64 << 10
)

// Log is the ended leases of all semaphores. It is not safe for concurrent use.
type Log struct {
	series       map[string]*series
	number       int64    // number is the number of the newest chunk.
	droppedUntil int64    // droppedUntil is the latest end of a lease in any series that was dropped as a whole.
	deleted      []string // deleted has the keys of such series, until Changes returns them.
}

type series struct {
	name    string
	chunks  []chunk // chunks has the oldest first.
	bytes   int
	prev    Entry    // prev is the last entry of the newest chunk. It is zero after Load.
	deleted []string // deleted has the keys of dropped chunks, until Changes returns them.
}

type chunk struct {
	number int64
	// The chunk covers the leases that ended from since to last. since is the previous chunk's last, so Find can tell
	// whether that chunk is missing.
	since, last   int64
	entries       []byte
	stored, dirty bool // stored says that the chunk has a record, and dirty that it has unsaved entries.
	// firstIDs has Entry.FirstID by Entry.ID. It is not stored.
	firstIDs map[string]string
}

func (s *series) key(c *chunk) string { return fmt.Sprintf("%s%d/%s", Prefix, c.number, s.name) }
func (s *series) size(c *chunk) int   { return chunkOverhead + len(s.name) + len(c.entries) }
func (s *series) newest() *chunk      { return &s.chunks[len(s.chunks)-1] }

// Load returns the Log that wrote these records, without those that are damaged.
func Load(records []quorum.Entry) *Log {
	l := &Log{series: map[string]*series{}}
	for _, r := range records {
		d := decoder{rest: []byte(r.Value)}
		if r.Key == forgottenKey {
			l.droppedUntil = d.int()
			continue
		}
		digits, name, _ := strings.Cut(strings.TrimPrefix(r.Key, Prefix), "/")
		number, err := strconv.ParseInt(digits, 10, 64)
		c := chunk{number: number, since: d.int(), last: d.int(), stored: true}
		if err != nil || d.failed {
			l.deleted = append(l.deleted, r.Key)
			continue
		}
		c.entries = d.rest
		l.seriesOf(name).push(c)
		l.number = max(l.number, number)
	}
	for _, s := range l.series {
		slices.SortFunc(s.chunks, func(a, b chunk) int { return cmp.Compare(a.number, b.number) })
	}
	return l
}

func (l *Log) seriesOf(name string) *series {
	s := l.series[name]
	if s == nil {
		s = &series{name: name}
		l.series[name] = s
	}
	return s
}

func (s *series) push(c chunk) {
	s.chunks = append(s.chunks, c)
	s.bytes += s.size(&c)
}

// Add records a lease that has ended.
func (l *Log) Add(e *Entry) {
	s := l.seriesOf(e.Semaphore)
	if s.prev.End.IsZero() || len(s.newest().entries) >= chunkBytes {
		since := l.droppedUntil
		if len(s.chunks) > 0 {
			since = s.newest().last
		}
		l.number++
		s.push(chunk{number: l.number, since: since, last: since})
		s.prev = Entry{}
	}
	c := s.newest()
	s.bytes -= len(c.entries)
	c.entries = appendEntry(c.entries, e, &s.prev)
	c.last = max(c.last, e.End.UnixMilli())
	c.dirty = true
	if e.FirstID != "" {
		if c.firstIDs == nil {
			c.firstIDs = map[string]string{}
		}
		c.firstIDs[e.ID] = e.FirstID
	}
	s.bytes += len(c.entries)
	s.prev = *e
	l.shrink(s, seriesBytesMax, 0)
}

// shrink drops the oldest chunks until s has at most bytesMax bytes, and no chunk that ended before cutoff.
func (l *Log) shrink(s *series, bytesMax int, cutoff int64) {
	last := s.newest().last
	for len(s.chunks) > 0 && (s.bytes > bytesMax || s.chunks[0].last < cutoff) {
		c := &s.chunks[0]
		if c.stored {
			s.deleted = append(s.deleted, s.key(c))
		}
		s.bytes -= s.size(c)
		*c = chunk{}
		s.chunks = s.chunks[1:]
	}
	if len(s.chunks) == 0 {
		delete(l.series, s.name)
		l.droppedUntil = max(l.droppedUntil, last)
		l.deleted = append(l.deleted, s.deleted...)
	}
}

// Trim enforces the overall limits, at the expense of the largest series. The engine calls it only when it stores new
// leases, so while no lease ends, old ones stay for longer than 30 days.
func (l *Log) Trim(now time.Time) {
	if len(l.series) > seriesMax {
		l.trimNames()
	}
	sizes := make([]int, 0, len(l.series))
	for _, s := range l.series {
		sizes = append(sizes, s.bytes)
	}
	allowance := fairShare(sizes, totalBytesMax)
	for _, s := range l.series {
		l.shrink(s, allowance, now.Add(-ageMax).UnixMilli())
	}
}

// trimNames drops series until at most seriesMax are left. It drops the least recently used series of the largest
// families of names, so that a flood of "job-1", "job-2" and so on does not push out "backup".
func (l *Log) trimNames() {
	all := slices.SortedFunc(maps.Values(l.series), func(a, b *series) int {
		return cmp.Compare(b.newest().last, a.newest().last)
	})
	sizes := map[string]int{}
	for _, s := range all {
		sizes[family(s.name)]++
	}
	allowance := max(1, fairShare(slices.Collect(maps.Values(sizes)), seriesMax))
	room := seriesMax
	clear(sizes)
	for _, s := range all {
		if f := family(s.name); sizes[f] < allowance && room > 0 {
			sizes[f]++
			room--
		} else {
			l.shrink(s, 0, 0) // This drops the whole series.
		}
	}
}

// family returns the letters with which a name begins, such as "job" for "job-17".
func family(name string) string {
	return strings.TrimSuffix(name, strings.TrimLeftFunc(name, unicode.IsLetter))
}

// fairShare returns the largest cap on each size that keeps their sum within total: 45 for 10, 60 and 90 within 100.
func fairShare(sizes []int, total int) int {
	return sort.Search(total, func(allowance int) bool {
		sum := 0
		for _, size := range sizes {
			sum += min(size, allowance+1)
		}
		return sum > total
	})
}

// Changes yields the records that have changed since the last call, in batches; "" deletes. A series is never split, so
// the records are a valid Log after each batch.
func (l *Log) Changes() iter.Seq[[]quorum.Entry] {
	return func(yield func([]quorum.Entry) bool) {
		batch := appendDeletions(nil, l.deleted)
		size := 0
		batch = append(batch, quorum.Entry{Key: forgottenKey, Value: string(appendInts(nil, l.droppedUntil))})
		l.deleted = nil
		for _, s := range l.series {
			if size >= batchBytes {
				if !yield(batch) {
					return
				}
				batch, size = nil, 0
			}
			batch = appendDeletions(batch, s.deleted)
			s.deleted = nil
			for i := range s.chunks {
				if c := &s.chunks[i]; c.dirty {
					value := string(appendInts(nil, c.since, c.last)) + string(c.entries)
					batch = append(batch, quorum.Entry{Key: s.key(c), Value: value})
					size += s.size(c)
					c.stored = true
					c.dirty = false
				}
			}
		}
		yield(batch)
	}
}

func appendDeletions(batch []quorum.Entry, keys []string) []quorum.Entry {
	for _, key := range keys {
		batch = append(batch, quorum.Entry{Key: key})
	}
	return batch
}

// Find returns the leases of a semaphore that were held at any time from since to until and have a fence below
// fenceEnd, in the order of their ends. complete is the time from which the log has every lease that ended.
func (l *Log) Find(name string, since, until time.Time, fenceEnd int64) (found []Entry, complete time.Time) {
	s := l.series[name]
	if s == nil {
		return nil, time.UnixMilli(l.droppedUntil + 1)
	}
	var dropped, last int64
	corrections := map[int64]map[string]int64{} // corrections has the differences of the cost, by fence.
	for _, c := range s.chunks {
		if c.since != last { // the chunk before it is gone
			dropped = c.since
		}
		last = c.last
		if last < since.UnixMilli() {
			continue
		}
		e := Entry{Semaphore: name}
		for d := (decoder{rest: c.entries}); len(d.rest) > 0; {
			d.next(&e)
			if d.failed {
				dropped = last
			} else if e.Outcome == semaphore.EndCorrected {
				corrections[e.Fence] = e.Cost
			} else if e.Fence < fenceEnd && !e.Start.After(until) && e.End.UnixMilli() >= since.UnixMilli() {
				e.FirstID = c.firstIDs[e.ID]
				found = append(found, e)
			}
		}
	}
	for _, e := range found {
		for budget := range e.Cost {
			e.Cost[budget] += corrections[e.Fence][budget]
		}
	}
	return found, time.UnixMilli(dropped + 1)
}
