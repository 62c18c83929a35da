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

// The tests in deploy/tests/compat migrate what the released program writes. These cover what it cannot be made to write.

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

func TestDamageIsAnErrorOrAPauseAndNeverASilentLoss(t *testing.T) {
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
				t.Errorf("%s %s: got %d leases, %d semaphores and the pause %v, want 1, 1 and 1h", filepath.Base(path), what, got.Leases, got.Semaphores, got.Pause)
			}
		}
		for _, size := range []int{0, 100, min(8192, len(sound)/2)} {
			try(fmt.Sprint("cut to ", size), sound[:size])
		}
		from := 0
		if strings.HasSuffix(path, registersFile) {
			from = 8192 // to bbolt, a damaged meta page is an unfinished commit
		}
		for i := from; i < len(sound); i += 13 {
			if sound[i] != 0 {
				try(fmt.Sprint("changed at ", i), slices.Concat(sound[:i], []byte{sound[i] ^ 0x10}, sound[i+1:]))
			}
		}
		write(t, path, sound)
	}
}

func TestAJournalContinuesInASecondFile(t *testing.T) {
	put := func(serial byte) string { return string([]byte{'P', serial, 1, 0, 0, 0, 'x'}) }
	file := func(number uint64, frames ...string) (content []byte, crc uint32) {
		crc = checksum(0, binary.LittleEndian.AppendUint64(nil, number))
		for _, frame := range frames {
			length := binary.LittleEndian.AppendUint32(nil, uint32(len(frame)))
			content = binary.LittleEndian.AppendUint32(append(content, length...), checksum(crc, length))
			crc = checksum(crc, length, []byte(frame))
			content = append(binary.LittleEndian.AppendUint32(append(content, frame...), crc), 0xFF)
		}
		return append(content, make([]byte, journalBlock-len(content))...), crc
	}
	frames := []string{"H\x02\x00\x00\x00", put(1), put(2), "N"}
	first, _ := file(1, frames...)
	short, _ := file(1, frames[:2]...)
	_, crc := file(1, frames[:3]...)
	header := string(binary.AppendUvarint([]byte("H\x02\x00\x01"), uint64(crc)))
	second, _ := file(2, header, "G\x01", put(3))
	whole, _ := file(2, header, put(2)+"O")
	torn := slices.Clone(second)
	torn[bytes.LastIndexByte(torn, 0xFF)] = 0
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

func TestEveryLeaseThatMayBeHeldSurvivesAMerge(t *testing.T) {
	held := func(name, id string, fence, revision int64, slots ...int) lease {
		return lease{
			attempt: attempt{semaphore: name, id: id, nonce: "n"},
			slots:   slots, fence: fence, revision: revision, left: time.Minute, info: "{}",
		}
	}
	node := func(complete bool, leases ...lease) *snapshot {
		s := newSnapshot()
		s.complete, s.leases = complete, leases
		s.definitions["db"] = register{ballot: version{counter: 1}, data: `{"definition":{"Limit":2,"TTL":30000000000}}`}
		s.definitions["gpu"] = s.definitions["db"]
		return s
	}
	a := held("db", "a", 100, 0, 0, 1)
	sawRelease := node(false)
	sawRelease.released[a.attempt] = version{}
	for name, c := range map[string]struct {
		nodes []*snapshot
		want  string
	}{
		"on a majority":          {[]*snapshot{node(true, a), node(true, a), node(true)}, "a 0-1 100;"},
		"left on a minority":     {[]*snapshot{node(true, a), node(true), node(true)}, ""},
		"a node may have had it": {[]*snapshot{node(true, a), node(false), node(true)}, "a 0-1 100;"},
		"released":               {[]*snapshot{node(true, a), node(false), sawRelease}, ""},
		"partly released":        {[]*snapshot{node(true, a), node(false, a), node(true, held("db", "a", 100, 1, 0))}, "a 0 100;"},
		"outvoted slots":         {[]*snapshot{node(true, held("db", "a", 101, 0, 2, 3)), node(true, a), node(true, a)}, "a 0-1 100;"},
		"two on one slot":        {[]*snapshot{node(true, a), node(false), node(true, held("db", "b", 101, 0, 0))}, "a 1-2 100;b 0 101;"},
		"two with one fence":     {[]*snapshot{node(true, a, held("gpu", "b", 100, 0, 0))}, "a 0-1 100;b 0 101;"},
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
		"never 7 0 3-0 n 1 o 1 r 0 0 5 5 {}":           true,
		"never 7 0 0-99999999999 n 1 o 1 r 0 0 5 5 {}": true,
		"soon 7 0 0 n 1 o 1 r 0 0 5 5 {}":              true,
		"never 7":                                      true,
	} {
		r := &redisReader{snapshot: newSnapshot()}
		r.addSemaphore("db", map[string]string{"lease:a": record})
		if r.malformed != malformed {
			t.Errorf("%q: malformed is %v, want %v", record, r.malformed, malformed)
		}
	}
}
