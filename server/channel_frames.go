package server

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/internal/admission"
	"github.com/permitd/permitd/server/internal/batch"
)

// This file reads and writes the frames of the lease channel. channel_dispatch.go serves its messages.

// linesProtocol is channelProtocol with several messages in a frame, one a line. The WebSocket libraries of Java and Python make a
// system call for each frame.
const linesProtocol = "permitd.lines"

const frameFull = 8 << 10 // bytes, from which no further message joins a frame

// Small buffers: most connections are idle holders, and messages are short.
var upgrader = websocket.Upgrader{
	HandshakeTimeout: upgradeTime,
	ReadBufferSize:   512,
	WriteBufferSize:  1 << 10,
	WriteBufferPool:  &sync.Pool{},
	Subprotocols:     []string{linesProtocol, channelProtocol},
	CheckOrigin:      func(*http.Request) bool { return true }, // admit has checked it
	Error:            func(http.ResponseWriter, *http.Request, int, error) {},
}

// batchHijacker puts a batch.Conn between the WebSocket and the network.
type batchHijacker struct{ http.ResponseWriter }

func (h batchHijacker) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(h.ResponseWriter).Hijack()
	return &batch.Conn{Conn: conn}, buffered, err
}

// messageBuffer holds the text of one frame.
type messageBuffer struct {
	bytes.Buffer
	start io.LimitedReader // here, it costs no allocation
}

var messageBuffers = sync.Pool{New: func() any { return &messageBuffer{Buffer: *bytes.NewBuffer(make([]byte, 0, 2*bytes.MinRead))} }}

func (b *messageBuffer) free() {
	b.Reset()
	if b.Cap() <= messageMax {
		messageBuffers.Put(b)
	}
}

// upgrade makes a WebSocket of a request.
func (s *Server) upgrade(w http.ResponseWriter, r *http.Request) (*websocket.Conn, error) {
	a := w.(*answer)
	socket, err := upgrader.Upgrade(batchHijacker{a.ResponseWriter}, r, nil)
	if err == nil {
		a.status = http.StatusSwitchingProtocols
		a.begun = true
		return socket, nil
	}
	if _, ok := errors.AsType[websocket.HandshakeError](err); ok {
		return nil, badRequest("", "%v", err)
	}
	return nil, errClientLeft
}

// read serves messages until the connection ends. It calls NextReader itself, since a shallow stack saves memory for idle holders.
func (c *channel) read() {
	c.conn.SetReadLimit(messageMax)
	c.conn.SetPongHandler(func(string) error {
		c.heard.Store(time.Now().Unix())
		return nil
	})
	c.greet()
	for {
		_, r, err := c.conn.NextReader()
		if !c.receive(r, err) {
			return
		}
	}
}

func (c *channel) greet() {
	who := c.who.Load()
	c.send(welcomeMessage{"welcome", c.server.cfg.Version, who.Name, who.Scopes, aliveAfter.Milliseconds(), features, c.server.deprecatedWelcome()})
}

// receive reads and serves a message. At the end of the connection it cleans up and returns false.
func (c *channel) receive(r io.Reader, err error) bool {
	buf := messageBuffers.Get().(*messageBuffer)
	defer buf.free()
	if err == nil {
		err = c.readMessage(buf, r)
	}
	if err != nil {
		c.end(err)
		return false
	}
	c.heard.Store(time.Now().Unix())
	if c.conn.Subprotocol() != linesProtocol {
		c.handleInTurn(buf.Bytes())
		return true
	}
	for line := range bytes.Lines(buf.Bytes()) {
		c.handleInTurn(line)
	}
	return true
}

// handleInTurn serves a message once the client has read enough of the answers before it.
func (c *channel) handleInTurn(text []byte) {
	c.mu.Lock()
	for len(c.queue) >= queueFull && c.bye == nil {
		c.written.Wait()
	}
	c.mu.Unlock()
	c.server.metrics.Received()
	c.handle(text)
}

// readMessage reads up to messageMax bytes. It closes the connection if the user has too many large messages under way.
func (c *channel) readMessage(buf *messageBuffer, r io.Reader) error {
	buf.start = io.LimitedReader{R: r, N: admission.BufferUncounted}
	if n, err := buf.ReadFrom(&buf.start); err != nil || n < admission.BufferUncounted {
		return err
	}
	release, err := c.server.buffers.Reserve(c.holder.Principal, messageMax)
	if err != nil {
		c.close(closeNoBuffer)
		return err
	}
	defer release()
	_, err = buf.ReadFrom(r)
	return err
}

// send queues a message. It never blocks.
func (c *channel) send(m any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sendLocked(m)
}

func (c *channel) sendLocked(m any) {
	if c.bye != nil {
		return
	}
	if len(c.queue) >= max(queueMax, 4*c.peak) {
		c.closeLocked(closeSlow)
		return
	}
	c.queue = append(c.queue, m)
	c.writeLocked()
}

// writeLocked hands the connection to a writer unless it has one.
func (c *channel) writeLocked() {
	if c.writing {
		return
	}
	c.writing = true
	cs := &c.server.channels
	select {
	case cs.unwritten <- c:
	default:
		cs.work.Go(func() { cs.write(c) })
	}
}

// idleWritersMax is how many writers wait for the next connection. A new goroutine would first have to grow its stack, which costs
// more than a message.
const idleWritersMax = 128

// write is a writer. It serves c, and then other connections until the server drains.
func (cs *channels) write(c *channel) {
	draining := c.server.draining
	for c != nil {
		c.write()
		c = nil
		if cs.idleWriters.Add(1) <= idleWritersMax {
			select {
			case c = <-cs.unwritten:
			case <-draining:
			}
		}
		cs.idleWriters.Add(-1)
	}
}

// write sends the queue, and ends when it is empty.
func (c *channel) write() {
	for {
		queue, ping, bye := c.take()
		if queue == nil && !ping && bye == nil {
			return
		}
		if err := c.writeAll(queue, ping, bye); err != nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.failed = err
			c.queue = nil
			c.writing = false
			c.written.Broadcast()
			if !errors.Is(err, websocket.ErrCloseSent) { // the library has closed the connection, because of a message that is too large
				_ = c.conn.Close() // the reader notices
			}
			return
		}
	}
}

// take returns what must be written next. If there is nothing, the writer must end.
func (c *channel) take() (queue []any, ping bool, bye *closing) {
	c.mu.Lock()
	defer c.mu.Unlock()
	queue = c.queue
	ping = c.ping
	c.queue = nil
	c.ping = false
	switch {
	case queue != nil:
		c.told = time.Now()
	case ping:
	case c.bye != nil && !c.byeTaken:
		bye = c.bye
		c.byeTaken = true
	default:
		c.writing = false
	}
	c.written.Broadcast()
	return queue, ping, bye
}

func (c *channel) writeAll(queue []any, ping bool, bye *closing) error {
	if err := c.conn.SetWriteDeadline(time.Now().Add(streamWrite)); err != nil {
		return err
	}
	socket := c.conn.NetConn().(*batch.Conn)
	buf := messageBuffers.Get().(*messageBuffer)
	defer buf.free()
	defer socket.ExpectMore(false)
	for i, m := range queue {
		if e, ok := m.(outgoing); ok {
			m = c.server.message(&e.Event, e.ref, e.id)
		}
		if err := json.NewEncoder(buf).Encode(m); err != nil { // it ends the line
			return err
		}
		more := i < len(queue)-1
		if more && buf.Len() < frameFull && c.conn.Subprotocol() == linesProtocol {
			continue
		}
		socket.ExpectMore(more)
		if err := c.conn.WriteMessage(websocket.TextMessage, buf.Bytes()[:buf.Len()-1]); err != nil {
			return err
		}
		buf.Reset()
	}
	c.server.metrics.Sent(len(queue))
	if ping {
		if err := c.conn.WriteMessage(websocket.PingMessage, nil); err != nil {
			return err
		}
	}
	if bye == nil {
		return nil
	}
	return c.conn.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(bye.code, bye.reason))
}

// close closes the connection and tells the client why. Only the first call counts.
func (c *channel) close(why closing) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeLocked(why)
}

func (c *channel) closeLocked(why closing) {
	if c.bye != nil {
		return
	}
	c.bye = &why
	c.writeLocked()
	_ = c.conn.SetReadDeadline(time.Now()) // wakes the reader, if there is one
}

// dropIfIdle cuts a connection that has no request, lease, watch or unsent message. A close frame would take memory, and time to be read.
func (c *channel) dropIfIdle() bool {
	c.mu.Lock()
	idle := len(c.asked)+c.underWay+len(c.watches) == 0 && !c.writing && c.tcp != nil
	if idle {
		c.bye = &closeOverloaded
		c.byeTaken = true
	}
	c.mu.Unlock()
	return idle && c.tcp.Close() == nil
}

// closeCode returns the code of a lease channel that the server closed with bye, or else whose reader failed with err.
func closeCode(bye *closing, err error) int {
	if bye != nil {
		return bye.code
	}
	if e, ok := errors.AsType[*websocket.CloseError](err); ok && e.Code <= websocket.CloseTLSHandshake { // clients choose among thousands of others
		return e.Code
	}
	return websocket.CloseAbnormalClosure
}
