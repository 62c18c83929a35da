package quorum_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

func TestABackupIsReadWholeOrNotAtAll(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		image := newCluster(t, 3).mustServe(quorum.Entry{Key: "module", Value: "\x00\xff"}).Snapshot()
		var file bytes.Buffer
		if err := quorum.WriteBackup(&file, image); err != nil {
			t.Fatal(err)
		}
		for i := range file.Len() {
			changed := bytes.Clone(file.Bytes())
			changed[i] ^= 1
			if read, err := quorum.ReadBackup(bytes.NewReader(changed)); err == nil && !reflect.DeepEqual(read, image) {
				t.Errorf("with byte %d changed, the backup reads as %v, want an error or the original", i, read)
			}
			if _, err := quorum.ReadBackup(bytes.NewReader(changed[:i])); err == nil {
				t.Errorf("a backup that is cut to %d bytes was read, want an error", i)
			}
		}
		if read, err := quorum.ReadBackup(&file); err != nil || !reflect.DeepEqual(read, image) {
			t.Errorf("ReadBackup = %v, %v; want %v", read, err, image)
		}
	})
}

func BenchmarkBackupOf100000Leases(b *testing.B) {
	image := quorum.Image{State: map[string]string{}}
	for range 100_000 {
		image.State["lease/"+rand.Text()] = rand.Text() + strings.Repeat("holder", 20)
	}
	for b.Loop() {
		var file bytes.Buffer
		written := quorum.WriteBackup(&file, image)
		if read, err := quorum.ReadBackup(&file); written != nil || len(read.State) != len(image.State) {
			b.Fatalf("read %d entries, want %d (writing: %v, reading: %v)",
				len(read.State), len(image.State), written, err)
		}
	}
}

func TestARestoreUnderAnotherListCanBeRepeatedButMixesNoClusters(t *testing.T) {
	for steps, done := 0, false; !done && !t.Failed(); steps++ {
		testenv.VirtualTime(t, func(t *testing.T) {
			nodes := newCluster(t, 5)
			nodes.subset("abc").mustServe(heldLease...)
			nodes.subset("e").mustServe()
			restore := func(names string, steps int) error {
				_, err := quorum.Restore(t.Context(), quorum.RestoreConfig{
					Nodes: nodes.subset(names).wired(killedAfter(steps)), Check: readable,
					Wait: func(map[string]string) time.Duration { return time.Hour }, Adopt: func(string, int) error { return nil },
				})
				return err
			}
			if err := restore("abe", 0); !errors.Is(err, quorum.ErrOtherCluster) {
				t.Errorf("restore on a, b and e: %v, want ErrOtherCluster", err)
			}
			done = restore("dab", steps) == nil
			if err := restore("dab", 100); err != nil {
				t.Fatal(steps, err)
			}
			if reign := nodes.subset("dab").mustServe(); reign.State()["lease"] != "held" || reign.RestsUntil() == 0 {
				t.Errorf("after %d steps: state %v, pause until %v; want lease=held and a pause",
					steps, reign.State(), reign.RestsUntil())
			}
		})
	}
}

func TestABackupIsRestoredOnASurvivorOfItsClusterAndNewNodes(t *testing.T) {
	for steps, done := 0, false; !done && !t.Failed(); steps++ {
		testenv.VirtualTime(t, func(t *testing.T) {
			nodes := newCluster(t, 6)
			nodes.subset("abc").mustServe(heldLease...)
			nodes.subset("f").mustServe()
			restore := func(names string, steps int) error {
				return restoreBackupOf(t, nodes.subset("b").wired(killedAfter(100))[0], nodes.subset(names).wired(killedAfter(steps)))
			}
			if err := restore("def", 100); !errors.Is(err, quorum.ErrOtherCluster) {
				t.Errorf("restore on a node of another cluster: %v, want ErrOtherCluster", err)
			}
			done = restore("dae", steps) == nil
			if err := restore("dae", 100); err != nil {
				t.Fatal(steps, err)
			}
			if reign := nodes.subset("dae").mustServe(); reign.State()["lease"] != "saved" || reign.RestsUntil() == 0 {
				t.Errorf("after %d steps: state %v, pause until %v; want lease=saved and a pause",
					steps, reign.State(), reign.RestsUntil())
			}
		})
	}
}

// All clusters of one node have the same name, so nothing shows that the node and the backup belong together.
func TestTheOnlyNodeOfAnotherClusterIsNoSurvivor(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		nodes := newCluster(t, 4)
		nodes.subset("a").mustServe()
		nodes.subset("b").mustServe(heldLease...)
		err := restoreBackupOf(t, nodes.subset("a").wired(killedAfter(100))[0], nodes.subset("bcd").wired(killedAfter(100)))
		if !errors.Is(err, quorum.ErrOtherCluster) {
			t.Errorf("restore over another single node: %v, want ErrOtherCluster", err)
		}
	})
}

// restoreBackupOf restores a backup of the cluster of source, with one lease, and accepts survivors among the nodes.
func restoreBackupOf(t *testing.T, source quorum.Node, nodes []quorum.Node) error {
	conn, _ := source.Connect(t.Context())
	record, _ := conn.Record(t.Context())
	_, err := quorum.Restore(t.Context(), quorum.RestoreConfig{
		Nodes: nodes, Check: readable, Salvage: true, Backup: &quorum.Image{Record: record, State: map[string]string{"lease": "saved"}},
		Wait: func(map[string]string) time.Duration { return time.Hour }, Adopt: func(string, int) error { return nil },
	})
	return err
}
