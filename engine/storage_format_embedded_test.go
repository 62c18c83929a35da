// bbolt does not compile for WebAssembly, on which make replay runs this package's simulations.
//go:build !wasm

package engine

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

func TestAnEmbeddedStoreServesOnlyOnceItHasSavedACopyAndIsUpgraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, err := localnode.Open(localnode.Config{Dir: t.TempDir()})
		testenv.NoError(t, err)
		t.Cleanup(func() { _ = node.Close() })
		held := storeInFormat(t, node, 5)
		copyPath := node.Name() + ".format5"
		testenv.NoError(t, os.MkdirAll(filepath.Join(copyPath, "in the way"), 0o700))

		e := newNetwork().startUnready(t, "refusing", node)

		if err := e.Ready(t.Context()); err == nil || !strings.Contains(err.Error(), "without first saving a copy") {
			t.Fatalf("got %v, want an error about the copy", err)
		}
		<-e.Failed()
		e.Close()
		if got := recordOf(t, node).Cluster; got != labelOf(5) {
			t.Errorf("got the label %q, want format 5", got)
		}

		testenv.NoError(t, os.RemoveAll(copyPath))
		e = open(t, Config{Nodes: []Node{node}})

		testenv.NoError(t, errorOf(e.Renew(t.Context(), "db", held.Secret, 0)))
		if _, err := os.Stat(copyPath); err != nil || e.Format() != quorum.NewestFormat() {
			t.Errorf("got format %d and the error %v, want the newest format and a copy", e.Format(), err)
		}
	})
}
