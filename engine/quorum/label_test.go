package quorum_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// labelLog is a node that notes each label that it is given.
type labelLog struct {
	quorum.Node
	labels []string
}

func (l *labelLog) Connect(ctx context.Context) (quorum.Conn, error) {
	conn, err := l.Node.Connect(ctx)
	return labelLogConn{conn, l}, err
}

type labelLogConn struct {
	quorum.Conn
	log *labelLog
}

func (c labelLogConn) Promise(ctx context.Context, p quorum.Promise, cluster quorum.Cluster) (quorum.Record, error) {
	c.log.labels = append(c.log.labels, cluster.Name)
	return c.Conn.Promise(ctx, p, cluster)
}

// Another release must be able to finish a move that this one has begun.
func TestAMoveStoresTheLabelsThatEveryReleaseReads(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		nodes := newCluster(t, 4)
		from := nodes.subset("abc")
		from.mustServe(heldLease...)
		to := aliases(nodes.subset("abd").wired(nil))
		renamed, unused := &labelLog{Node: to[0]}, &labelLog{Node: to[2]}
		err := quorum.Move(t.Context(), quorum.MoveConfig{
			From: from.wired(quorumtest.Silence),
			To:   []quorum.Node{renamed, to[1], unused},
			Note: "(prefix p)",
		})
		if err != nil {
			t.Fatal(err)
		}
		format := fmt.Sprint("; format ", quorum.NewestFormat())
		moving := "a b c" + format + "; moving to new-a new-b new-d (prefix p)"
		moved := "a b c" + format + "; moved to new-a new-b new-d (prefix p)"
		final := "new-a new-b new-d" + format
		want := []string{moving + ", under a new name", moved, final}
		if !slices.Equal(renamed.labels, want) {
			t.Errorf("the renamed node got the labels %q, want %q", renamed.labels, want)
		}
		want = []string{moving, final}
		if !slices.Equal(unused.labels, want) {
			t.Errorf("the unused node got the labels %q, want %q", unused.labels, want)
		}
	})
}
