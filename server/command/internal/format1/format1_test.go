package format1

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// These tests read the stored data of release 0.1. Those in deploy/tests/compat migrate what that release really
// writes. These cover what it cannot be made to write, such as damaged files and nodes that disagree.

// fixture copies a directory that release 0.1 wrote: a policy, and db with a lease of an hour and one without an end.
func fixture(t *testing.T) (dir, bootID string) {
	dir = t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/data")); err != nil {
		t.Fatal(err)
	}
	bootID, _, err := replayJournal(dir)
	if err != nil {
		t.Fatal(err)
	}
	return dir, bootID
}

func write(t *testing.T, path string, content []byte) {
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// The journal's times count from the machine's boot. After a reboot they cannot show that a lease has expired, and
// the last writes may be missing, so grants pause for the longest TTL.
func TestTheJournalsClockCountsOnlyWithinOneBoot(t *testing.T) {
	dir, bootID := fixture(t)
	const later = 10_000 * time.Hour
	for _, c := range []struct {
		bootID     string
		now, pause time.Duration
		leases     int
	}{
		{bootID: bootID, leases: 2},
		{bootID: bootID, now: later, leases: 1},
		{bootID: "another", now: later, pause: time.Hour, leases: 2},
	} {
		if s, err := readDirectory(dir, c.bootID, c.now); err != nil || s.Leases != c.leases || s.Pause != c.pause {
			t.Errorf("boot %q at %v: got %+v, %v; want %d leases and a pause of %v",
				c.bootID, c.now, s, err, c.leases, c.pause)
		}
	}
}

// Each file is cut short, and has single bits flipped. Reading may then fail. If it succeeds with other records, only
// the lease of an hour may be missing, and grants must pause for that hour.
func TestDamageIsAnErrorOrAPauseAndNeverASilentLoss(t *testing.T) {
	const metaPagesBytes = 8192 // A bbolt file begins with two meta pages.
	dir, bootID := fixture(t)
	want, err := readDirectory(dir, bootID, 0)
	if err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob(filepath.Join(dir, "blobs", "*"))
	for _, path := range append(files, filepath.Join(dir, registersFile), filepath.Join(dir, "leases-1.log")) {
		sound, _ := os.ReadFile(path)
		try := func(what string, content []byte) {
			write(t, path, content)
			got, err := readDirectory(dir, bootID, 0)
			lostRecords := err == nil && !maps.Equal(got.Records, want.Records)
			if lostRecords && (got.Pause != time.Hour || got.Leases != 1 || got.Semaphores != 1) {
				t.Errorf("%s %s: got %d leases, %d semaphores and the pause %v, want 1, 1 and 1h",
					filepath.Base(path), what, got.Leases, got.Semaphores, got.Pause)
			}
		}
		for _, size := range []int{0, 100, min(metaPagesBytes, len(sound)/2)} {
			try(fmt.Sprint("cut to ", size), sound[:size])
		}
		from := 0
		if strings.HasSuffix(path, registersFile) {
			from = metaPagesBytes // To bbolt, a damaged meta page is an unfinished commit.
		}
		for i := from; i < len(sound); i += 13 {
			if sound[i] != 0 {
				try(fmt.Sprint("changed at ", i), slices.Concat(sound[:i], []byte{sound[i] ^ 0x10}, sound[i+1:]))
			}
		}
		write(t, path, sound)
	}
}

// encodeJournal returns the journal file with this number, and the checksum of its last frame. readFrames describes
// the format.
func encodeJournal(number uint64, frames ...string) (content []byte, crc uint32) {
	crc = checksum(0, binary.LittleEndian.AppendUint64(nil, number))
	for _, frame := range frames {
		length := binary.LittleEndian.AppendUint32(nil, uint32(len(frame)))
		content = append(content, length...)
		content = binary.LittleEndian.AppendUint32(content, checksum(crc, length))
		crc = checksum(crc, length, []byte(frame))
		content = append(content, frame...)
		content = binary.LittleEndian.AppendUint32(content, crc)
		content = append(content, 0xFF)
	}
	padding := make([]byte, journalBlock-len(content))
	return append(content, padding...), crc
}

// The first file puts the entries 1 and 2. The second deletes 1 and puts 3, so it needs the first.
func TestAJournalContinuesInASecondFile(t *testing.T) {
	const (
		firstHeader  = "H\x02\x00\x00\x00"
		laterHeader  = "H\x02\x00\x01" // The checksum of the previous file follows.
		deleteEntry1 = "G\x01"
		nextFile     = "N"
		allCopied    = "O"
	)
	put := func(serial byte) string { return string([]byte{'P', serial, 1, 0, 0, 0, 'x'}) }
	first, _ := encodeJournal(1, firstHeader, put(1), put(2), nextFile)
	short, _ := encodeJournal(1, firstHeader, put(1))
	_, crc := encodeJournal(1, firstHeader, put(1), put(2))
	header := string(binary.AppendUvarint([]byte(laterHeader), uint64(crc)))
	second, _ := encodeJournal(2, header, deleteEntry1, put(3))
	whole, _ := encodeJournal(2, header, put(2)+allCopied)
	torn := slices.Clone(second)
	torn[bytes.LastIndexByte(torn, 0xFF)] = 0 // The last frame lacks its end mark.

	for name, c := range map[string]struct {
		files [2][]byte
		want  []uint64 // nil: an error
	}{
		"both":                    {[2][]byte{first, second}, []uint64{2, 3}},
		"killed in a write":       {[2][]byte{first, torn}, []uint64{2}},
		"the first is not needed": {[2][]byte{nil, whole}, []uint64{2}},
		"the first is missing":    {files: [2][]byte{nil, second}},
		"the first lacks its end": {files: [2][]byte{short, second}},
		"the second is missing":   {files: [2][]byte{first, nil}},
	} {
		dir := t.TempDir()
		for i, content := range c.files {
			if content != nil {
				write(t, filepath.Join(dir, fmt.Sprintf(journalFile, i+1)), content)
			}
		}
		_, entries, err := replayJournal(dir)
		if got := slices.Sorted(maps.Keys(entries)); !slices.Equal(got, c.want) || (err != nil) != (c.want == nil) {
			t.Errorf("%s: got the entries %v, %v; want %v (an error if empty)", name, got, err, c.want)
		}
	}
}

func leaseOf(name, id string, fence int64, slots []int) lease {
	return lease{
		semaphore: name, id: id, nonce: "n",
		slots: slots, fence: fence, left: time.Minute, info: "{}",
	}
}

// intactNode returns the data of a node that has lost no write. Its semaphores db and gpu have the limit 2.
func intactNode(leases ...lease) *snapshot {
	s := newSnapshot()
	s.complete = true
	s.leases = leases
	s.definitions["db"] = register{ballot: version{counter: 1}, data: `{"definition":{"Limit":2,"TTL":30000000000}}`}
	s.definitions["gpu"] = s.definitions["db"]
	return s
}

// lossyNode is like intactNode, but the node may have lost writes.
func lossyNode(leases ...lease) *snapshot {
	s := intactNode(leases...)
	s.complete = false
	return s
}

func TestEveryLeaseThatMayBeHeldSurvivesAMerge(t *testing.T) {
	a := leaseOf("db", "a", 100, []int{0, 1})
	aShrunk := leaseOf("db", "a", 100, []int{0})
	aShrunk.revision = 1
	aElsewhere := leaseOf("db", "a", 101, []int{2, 3})
	sameSlot := leaseOf("db", "b", 101, []int{0})
	sameFence := leaseOf("gpu", "b", 100, []int{0})
	sawRelease := lossyNode()
	sawRelease.released[a.attempt] = version{}

	for name, c := range map[string]struct {
		nodes []*snapshot
		want  string // Each lease is "ID SLOTS FENCE;".
	}{
		"on a majority":          {[]*snapshot{intactNode(a), intactNode(a), intactNode()}, "a 0-1 100;"},
		"left on a minority":     {[]*snapshot{intactNode(a), intactNode(), intactNode()}, ""},
		"a node may have had it": {[]*snapshot{intactNode(a), lossyNode(), intactNode()}, "a 0-1 100;"},
		"released":               {[]*snapshot{intactNode(a), lossyNode(), sawRelease}, ""},
		"partly released":        {[]*snapshot{intactNode(a), lossyNode(a), intactNode(aShrunk)}, "a 0 100;"},
		"outvoted slots":         {[]*snapshot{intactNode(aElsewhere), intactNode(a), intactNode(a)}, "a 0-1 100;"},
		"two on one slot":        {[]*snapshot{intactNode(a), lossyNode(), intactNode(sameSlot)}, "a 1-2 100;b 0 101;"},
		"two with one fence":     {[]*snapshot{intactNode(a, sameFence)}, "a 0-1 100;b 0 101;"},
	} {
		converted, err := convert(merge(c.nodes))
		if err != nil {
			t.Fatal(err)
		}
		state := semaphore.New(10)
		if err := state.Load(0, 0, converted.Records); err != nil {
			t.Fatalf("%s: the converted records do not load: %v", name, err)
		}
		leases, _, _ := state.Leases(0, "", "", 0, 0, 10)
		var got strings.Builder
		for _, l := range leases {
			fmt.Fprintf(&got, "%s %s %d;", l.ID, l.Permits[0].Slots, l.Fence)
		}
		if got.String() != c.want {
			t.Errorf("%s: got %q, want %q", name, got.String(), c.want)
		}
	}
}

func TestMalformedRedisRecordsAreNoticed(t *testing.T) {
	for record, malformed := range map[string]bool{
		"never 7 0 0-3,7 n 1 o 1 r 0 0 5 5 {}":         false,
		"never 7 0 3-0 n 1 o 1 r 0 0 5 5 {}":           true, // The slots run backwards.
		"never 7 0 0-99999999999 n 1 o 1 r 0 0 5 5 {}": true, // There are too many slots.
		"soon 7 0 0 n 1 o 1 r 0 0 5 5 {}":              true, // The first field is no time.
		"never 7":                                      true, // Fields are missing.
	} {
		r := &redisReader{snapshot: newSnapshot()}
		r.addSemaphore("db", map[string]string{"lease:a": record})
		if r.malformed != malformed {
			t.Errorf("%q: malformed is %v, want %v", record, r.malformed, malformed)
		}
	}
}
