package server

import (
	"bytes"

	"github.com/go-json-experiment/json"

	"github.com/permitd/permitd/server/internal/params"
)

// handle serves a message. An invalid one is answered by an error and changes nothing else.
func (c *channel) handle(text []byte) {
	c.serving.Lock()
	defer c.serving.Unlock()
	if serveAs(c, text, "acquire", c.acquire) || serveAs(c, text, "release", c.release) || serveAs(c, text, "consume", c.consume) {
		return
	}
	var h head
	err := unmarshalHead(text, &h)
	if err == nil {
		err = c.serve(&h, text)
	}
	if err != nil {
		c.send(c.server.refusal(h.Ref, err))
	}
}

func (c *channel) serve(h *head, text []byte) error {
	switch h.Type {
	case "acquire":
		return with(text, c.acquire)
	case "consume":
		return with(text, c.consume)
	case "attach":
		return with(text, c.attach)
	case "release":
		return with(text, c.release)
	case "renew":
		return with(text, c.renew)
	case "cancel":
		return with(text, c.cancel)
	case "watch":
		return with(text, c.watch)
	case "unwatch":
		return with(text, c.unwatch)
	case "ping":
		return with(text, func(m *head) error {
			c.send(pongMessage{"pong", m.Ref, c.server.engine.Clock().Milliseconds()})
			return nil
		})
	}
	return badRequest("type", "unknown type %q; /channel.schema.json lists the messages", h.Type)
}

// serveAs serves a valid message of a frequent type without decoding its head first. It returns false and does nothing if the
// message is invalid, or does not name that type near its start.
func serveAs[M any, P interface {
	*M
	header() *head
}](c *channel, text []byte, messageType string, handle func(P) error) bool {
	const near = 24 // bytes
	if !bytes.Contains(text[:min(near, len(text))], []byte(messageType)) {
		return false
	}
	m := P(new(M))
	h := m.header()
	if params.Unmarshal(text, m) != nil || h.Type != messageType || h.Ref == "" || len(h.Ref) > refMax {
		return false
	}
	if err := handle(m); err != nil {
		c.send(c.server.refusal(h.Ref, err))
	}
	return true
}

func (h *head) header() *head { return h }

// with decodes a message for its handler.
func with[M any](text []byte, handle func(*M) error) error {
	m := new(M)
	if err := params.Unmarshal(text, m); err != nil {
		return err
	}
	return handle(m)
}

// unmarshalHead reads only the fields that all messages of the lease channel have.
func unmarshalHead(text []byte, h *head) error {
	err := params.Explain(json.Unmarshal(text, h))
	if err == nil && (h.Ref == "" || len(h.Ref) > refMax) {
		err = badRequest("ref", "ref must be a string of 1 to %d bytes", refMax)
	}
	return err
}
