// Package batch joins the small writes of a WebSocket and reads ahead, to save system calls and memory. The WebSocket
// library makes a system call for each frame that it writes, and keeps its read buffer as long as the connection lives.
package batch

import (
	"net"
	"sync"
	"time"
)

// bufferSize is in bytes. It holds about 50 grants, and is one TLS record.
const bufferSize = 16 << 10

type buffer [bufferSize]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// Conn joins writes and reads ahead. It borrows buffers only while frames come in quick succession (a burst), so an
// idle connection stays small. One goroutine may read while any number write.
type Conn struct {
	net.Conn

	// busy means that the last read filled its buffer, so more is probably waiting.
	busy bool
	// in is the buffer for reading ahead. It is nil while nothing is unread.
	in *buffer
	// unread is the part of in that Read has not returned yet.
	unread []byte
	// readErr is the error that came with unread.
	readErr error

	// mu guards what follows.
	mu sync.Mutex
	// deadline is the write deadline that was set last.
	deadline   time.Time
	expectMore bool
	// out is the buffer for writes that are held back. It is nil while there are none.
	out *buffer
	// pending has the bytes that are not written yet. Its array is out, unless append has outgrown that.
	pending []byte
}

// Read reads directly into b, until a read fills b. More data is then probably waiting, so the next Read fetches up to
// bufferSize bytes in one system call, and later ones are served from that buffer.
func (c *Conn) Read(b []byte) (n int, err error) {
	if c.in == nil && !c.busy {
		n, err = c.Conn.Read(b)
		c.busy = n == len(b)
		return n, err
	}
	if c.in == nil {
		c.in = buffers.Get().(*buffer)
		n, c.readErr = c.Conn.Read(c.in[:])
		c.unread = c.in[:n]
		c.busy = n == bufferSize
	}
	n = copy(b, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) > 0 {
		return n, nil
	}
	buffers.Put(c.in)
	c.in, c.unread = nil, nil
	return n, c.readErr
}

// ExpectMore sets whether writes may be held back because more will follow. The first Write after ExpectMore(false)
// sends all that was held back, and reports any error of that.
func (c *Conn) ExpectMore(more bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expectMore = more
}

// SetWriteDeadline skips a deadline that is set already, as it is for each further frame of a burst. It waits for a
// write under way.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.out != nil && t.Equal(c.deadline) {
		return nil
	}
	c.deadline = t
	return c.Conn.SetWriteDeadline(t)
}

// Write sends b, together with any writes that were held back. After ExpectMore(true) it holds b back instead, until
// the buffer is nearly full.
func (c *Conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.out == nil && !c.expectMore {
		return c.Conn.Write(b)
	}
	if c.out == nil {
		c.out = buffers.Get().(*buffer)
		c.pending = c.out[:0]
	}
	c.pending = append(c.pending, b...)
	nextLikelyFits := len(c.pending)+2*len(b) < bufferSize // The next write may be up to twice as large as b.
	if c.expectMore && nextLikelyFits {
		return len(b), nil
	}
	if err := c.flushLocked(); err != nil {
		return 0, err
	}
	return len(b), nil
}

// Flush sends the writes that were held back, and holds back no further ones. Call it when a burst is cut short, as it
// is by a close frame that another goroutine writes.
func (c *Conn) Flush() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expectMore = false
	if c.out == nil {
		return nil
	}
	return c.flushLocked()
}

func (c *Conn) flushLocked() error {
	_, err := c.Conn.Write(c.pending)
	buffers.Put(c.out)
	c.out, c.pending = nil, nil
	return err
}
