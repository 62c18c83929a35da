package localnode_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/nodetest"
	"github.com/permitd/permitd/engine/testenv"
)

const format3 = "; format 3"

// journaled is a node that adds storage format 3 to each cluster's name, because format 2 uses no journal.
type journaled struct{ *localnode.Node }

func (n *journaled) Connect(ctx context.Context) (quorum.Conn, error) {
	conn, err := n.Node.Connect(ctx)
	return journaledConn{conn}, err
}

type journaledConn struct{ quorum.Conn }

func (c journaledConn) RequestVote(ctx context.Context, v quorum.Vote, cluster quorum.Cluster) (quorum.Record, error) {
	cluster.Name, cluster.Formerly = cluster.Name+format3, cluster.Formerly+format3
	record, err := c.Conn.RequestVote(ctx, v, cluster)
	record.Cluster = strings.TrimSuffix(record.Cluster, format3)
	return record, err
}

// crash returns a directory with what a kill would leave of the node.
func crash(t *testing.T, n *localnode.Node) string {
	dir := t.TempDir()
	testenv.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Dir(n.Name()))))
	return dir
}

func TestNodesWithAJournalAreNodes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) nodetest.Subject {
		s := &journaled{open(t, t.TempDir())}
		return nodetest.Subject{Node: s, Restart: func() {
			dir := crash(t, s.Node)
			testenv.NoError(t, s.Close())
			s.Node = open(t, dir)
		}}
	})
}

// writeBatches writes the batches with the numbers in [from+1, to]. About 200 of them fill the journal.
func writeBatches(t *testing.T, conn quorum.Conn, v quorum.Vote, from, to int) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	err := writeUntilError(ctx, conn, v, from, func(i int) {
		if i == to {
			stop()
		}
	})
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("writing up to batch %d ended with %v, want context.Canceled", to, err)
	}
}

// wantRecovered opens the store in dir as the next leader would, and checks that it has the given number of batches.
func wantRecovered(t *testing.T, dir string, batches int) {
	t.Helper()
	n, v := open(t, dir), quorum.Vote{Term: 2, ServerID: "next"}
	conn, _ := n.Connect(t.Context())
	_, err := conn.RequestVote(t.Context(), v, clusterOfOne)
	testenv.NoError(t, err)
	wantBatches(t, n, v, batches)
}

// A power cut may tear a batch that was never acknowledged, and the store must still open. If an acknowledged batch is
// unreadable, the store must not open. Only the header, in the journal's first 4096 bytes, tells these cases apart. So
// the test combines the headers from before and after batch 251, which writes "key250", with sound and corrupt batches.
func TestATornJournalIsToldFromADamagedOne(t *testing.T) {
	n := open(t, t.TempDir())
	conn, v, err := initEmpty(t.Context(), n)
	testenv.NoError(t, err)
	writeBatches(t, conn, v, 0, 250) // The journal has wrapped around, so old frames follow the new ones.
	before, err := os.ReadFile(n.Name() + "-journal")
	testenv.NoError(t, err)
	writeBatches(t, conn, v, 250, 251)
	after, err := os.ReadFile(n.Name() + "-journal")
	testenv.NoError(t, err)
	withJournal := func(journal []byte) string {
		dir := crash(t, n)
		testenv.NoError(t, os.Remove(localnode.Path(dir)+"-journal"))
		if journal != nil {
			testenv.NoError(t, os.WriteFile(localnode.Path(dir)+"-journal", journal, 0o600))
		}
		return dir
	}
	corruptKey := func(key string) []byte { return bytes.Replace(after, []byte(key), []byte("key___"), 1) }

	wantRecovered(t, withJournal(after), 251)
	// A power cut just after the flush leaves the old header. A power cut during the flush also tears the batch.
	wantRecovered(t, withJournal(slices.Concat(before[:4096], after[4096:])), 251)
	wantRecovered(t, withJournal(slices.Concat(before[:4096], corruptKey("key250")[4096:])), 250)
	truncated, zeroed := after[:8192], make([]byte, len(after))
	for i, journal := range [][]byte{nil, {}, truncated, zeroed, corruptKey("key240"), corruptKey("key250")} {
		_, err := localnode.Open(localnode.Config{Dir: withJournal(journal)})
		if !errors.Is(err, quorum.ErrDamaged) || !errors.Is(err, localnode.ErrJournal) {
			t.Errorf("damage %d: %v, want both ErrDamaged and ErrJournal", i, err)
		}
	}

	testenv.NoError(t, n.Close())
	if _, err := os.Stat(n.Name() + "-journal"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a closed store should be one file: %v", err)
	}
	wantRecovered(t, crash(t, n), 251)
}

// The journal's file fails after 5 batches. The next 5 must go into the database instead.
func TestAJournalThatFailsLosesNothing(t *testing.T) {
	n := open(t, t.TempDir())
	conn, v, err := initEmpty(t.Context(), n)
	testenv.NoError(t, err)
	writeBatches(t, conn, v, 0, 5)
	testenv.NoError(t, n.JournalFile().Close())
	writeBatches(t, conn, v, 5, 10)
	wantRecovered(t, crash(t, n), 10)
}

// A store is copied three times, and the journal fills up and begins anew between the copies. A database with the
// journal of another copy lacks batches, so it must be refused.
func TestAJournalOfAnotherTimeIsNoticed(t *testing.T) {
	n := open(t, t.TempDir())
	conn, v, err := initEmpty(t.Context(), n)
	testenv.NoError(t, err)
	var copies []string
	for _, batches := range [][2]int{{0, 5}, {5, 250}, {250, 500}} {
		writeBatches(t, conn, v, batches[0], batches[1])
		copies = append(copies, localnode.Path(crash(t, n)))
	}
	for i, file := range copies {
		for j, journal := range copies {
			mixed := localnode.Path(t.TempDir())
			testenv.NoError(t, errors.Join(os.Link(file, mixed), os.Link(journal+"-journal", mixed+"-journal")))
			if _, err := localnode.ReadFile(mixed); errors.Is(err, localnode.ErrJournal) != (i != j) {
				t.Errorf("file %d with journal %d: %v, want ErrJournal exactly if the numbers differ", i, j, err)
			}
		}
	}
}
