package quorum

import (
	"errors"
	"testing"
)

// A state that release 0.2 wrote has no checksum that would show the hole.
func TestAStateWithoutAChecksumIsNotReadFromANodeThatHasJustLostAKey(t *testing.T) {
	t.Parallel()
	ctx, node, p := t.Context(), NewMemory("node"), Promise{Term: 1, Replica: "a"}
	conn, err := node.Connect(ctx)
	if err != nil {
		t.Fatal(err)
	}
	_, err = conn.Promise(ctx, p, Cluster{Name: "node"})
	if err = errors.Join(err, conn.Put(ctx, p, 0, []Entry{{"l/a", "1"}, {"l/b", "2"}}), conn.End(ctx, p, 1, Last{Term: 1, Number: 1})); err != nil {
		t.Fatal(err)
	}
	node.DeleteKey("l/a")
	if state, err := readState(ctx, conn, p, true, func(read func() error) error { return read() }); !errors.Is(err, ErrForgot) {
		t.Errorf("readState = %v, %v; want ErrForgot", state, err)
	}
}
