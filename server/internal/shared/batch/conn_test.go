package batch

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"testing"
)

// loopback reads what was written, and counts the calls.
type loopback struct {
	net.Conn
	data          bytes.Buffer
	reads, writes int
}

func (l *loopback) Read(b []byte) (int, error) {
	l.reads++
	return l.data.Read(b)
}

func (l *loopback) Write(b []byte) (int, error) {
	l.writes++
	return l.data.Write(b)
}

// burst writes frames of these sizes, and reads them back in pieces of 512 bytes.
func burst(t *testing.T, c *Conn, sizes []int) {
	t.Helper()
	var want, got bytes.Buffer
	random := rand.NewChaCha8([32]byte{})
	for i, size := range sizes {
		frame := make([]byte, size)
		_, _ = random.Read(frame)
		want.Write(frame)
		c.ExpectMore(i < len(sizes)-1)
		if n, err := c.Write(frame); n != size || err != nil {
			t.Fatalf("Write returned %d, %v, want %d and no error", n, err, size)
		}
	}
	for piece := make([]byte, 512); got.Len() < want.Len(); {
		n, err := c.Read(piece)
		got.Write(piece[:n])
		if err != nil {
			t.Fatal(err)
		}
	}
	if !bytes.Equal(got.Bytes(), want.Bytes()) {
		t.Fatalf("frames of the sizes %v: the bytes read differ from those written", sizes)
	}
	if c.in != nil || c.out != nil {
		t.Fatalf("frames of the sizes %v: a buffer is kept", sizes)
	}
}

func TestABurstTakesOneWriteAndTwoReads(t *testing.T) {
	l := &loopback{}
	burst(t, &Conn{Conn: l}, []int{900, 900, 900, 900, 900})
	if l.writes != 1 || l.reads != 2 {
		t.Errorf("got %d writes and %d reads, want 1 and 2", l.writes, l.reads)
	}
}

func TestBytesArriveInOrderWhateverTheirSizes(t *testing.T) {
	c := &Conn{Conn: &loopback{}}
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		sizes := make([]int, 1+random.IntN(20))
		for i := range sizes {
			sizes[i] = 1<<random.IntN(16) + random.IntN(2) // A size is a power of two, or one more.
		}
		burst(t, c, sizes)
	}
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("a read after the last frame returned %v, want EOF", err)
	}
}
