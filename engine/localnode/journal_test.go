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

// journaled is a node whose clusters have format 3, whatever the node suite calls them.
type journaled struct{ *localnode.Node }

func (n *journaled) Connect(ctx context.Context) (quorum.Conn, error) {
	conn, err := n.Node.Connect(ctx)
	return journaledConn{conn}, err
}

type journaledConn struct{ quorum.Conn }

func (c journaledConn) Promise(ctx context.Context, p quorum.Promise, cluster quorum.Cluster) (quorum.Record, error) {
	cluster.Name, cluster.Formerly = cluster.Name+format3, cluster.Formerly+format3
	record, err := c.Conn.Promise(ctx, p, cluster)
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

// fillTo writes the batches of fill up to this number.
func fillTo(t *testing.T, conn quorum.Conn, p quorum.Promise, from, to int) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	err := fill(ctx, conn, p, from, func(i int) {
		if i == to {
			stop()
		}
	})
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("writing up to batch %d ended with %v, want context.Canceled", to, err)
	}
}

func recovers(t *testing.T, dir string, batches int) {
	t.Helper()
	n, p := open(t, dir), quorum.Promise{Term: 2, Replica: "next"}
	conn, _ := n.Connect(t.Context())
	_, err := conn.Promise(t.Context(), p, clusterOfOne)
	testenv.NoError(t, err)
	has(t, n, p, batches)
}

func TestATornJournalIsToldFromADamagedOne(t *testing.T) {
	n := open(t, t.TempDir())
	conn, p, err := filled(t.Context(), n)
	testenv.NoError(t, err)
	fillTo(t, conn, p, 0, 250) // it has wrapped around, so old frames follow the new ones
	before, err := os.ReadFile(n.Name() + "-journal")
	testenv.NoError(t, err)
	fillTo(t, conn, p, 250, 251)
	after, err := os.ReadFile(n.Name() + "-journal")
	testenv.NoError(t, err)
	with := func(journal []byte) string {
		dir := crash(t, n)
		testenv.NoError(t, os.Remove(localnode.Path(dir)+"-journal"))
		if journal != nil {
			testenv.NoError(t, os.WriteFile(localnode.Path(dir)+"-journal", journal, 0o600))
		}
		return dir
	}
	changed := func(key string) []byte { return bytes.Replace(after, []byte(key), []byte("key___"), 1) }

	recovers(t, with(after), 251)
	recovers(t, with(slices.Concat(before[:4096], after[4096:])), 251)             // a power cut after the flush
	recovers(t, with(slices.Concat(before[:4096], changed("key250")[4096:])), 250) // and during it
	for i, journal := range [][]byte{nil, {}, after[:8192], make([]byte, len(after)), changed("key240"), changed("key250")} {
		if _, err := localnode.Open(localnode.Config{Dir: with(journal)}); !errors.Is(err, quorum.ErrDamaged) || !errors.Is(err, localnode.ErrJournal) {
			t.Errorf("damage %d: %v, want both ErrDamaged and ErrJournal", i, err)
		}
	}

	testenv.NoError(t, n.Close())
	if _, err := os.Stat(n.Name() + "-journal"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a closed store should be one file: %v", err)
	}
	recovers(t, crash(t, n), 251)
}

func TestAJournalThatFailsLosesNothing(t *testing.T) {
	n := open(t, t.TempDir())
	conn, p, err := filled(t.Context(), n)
	testenv.NoError(t, err)
	fillTo(t, conn, p, 0, 5)
	testenv.NoError(t, n.JournalFile().Close())
	fillTo(t, conn, p, 5, 10)
	recovers(t, crash(t, n), 10)
}

func TestAJournalOfAnotherTimeIsNoticed(t *testing.T) {
	n := open(t, t.TempDir())
	conn, p, err := filled(t.Context(), n)
	testenv.NoError(t, err)
	var copies []string
	for _, batches := range [][2]int{{0, 5}, {5, 250}, {250, 500}} { // the journal fills up once in each
		fillTo(t, conn, p, batches[0], batches[1])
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
