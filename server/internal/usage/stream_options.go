package usage

// This file edits a call so that its stream reports the usage. The options are never decoded, since that could take
// many times their size in memory.

import (
	"bytes"
	"cmp"
	"net"
	"slices"
)

// edit replaces the bytes of Call.Body from start to end by text. Without a text, nothing is to be changed.
type edit struct {
	start, end int
	text       string
}

// streamOptions collects what a call has in stream_options.
type streamOptions struct {
	// usageEdit makes stream_options ask for the usage. It is zero if the request has no stream_options.
	usageEdit edit
	// memberEdit sets the last include_usage in stream_options to true.
	memberEdit edit
	// lastMember is the offset of the last other value in stream_options.
	lastMember int
}

// visit works out the edit that makes stream_options ask for the usage. The members of an object are visited
// before the object. If a key is repeated, the last one counts.
func (o *streamOptions) visit(v value) {
	switch {
	case string(v.path) == ".stream_options.include_usage" && v.is("true"):
		o.memberEdit = edit{start: v.start, end: v.start}
	case string(v.path) == ".stream_options.include_usage":
		o.memberEdit = edit{start: v.start, end: v.end, text: "true"}
	case bytes.HasPrefix(v.path, []byte(".stream_options.")):
		o.lastMember = v.start
	case string(v.path) != ".stream_options":
	case o.memberEdit.start > v.start:
		o.usageEdit = o.memberEdit
	case o.lastMember > v.start:
		o.usageEdit = edit{start: v.end - 1, end: v.end - 1, text: `,"include_usage":true`}
	case v.object, v.is("null"):
		o.usageEdit = edit{start: v.start, end: v.end, text: `{"include_usage":true}`}
	default: // The upstream will refuse options of any other type.
		o.usageEdit = edit{start: v.start, end: v.start}
	}
}

// AskForUsage sets stream_options.include_usage in the Body of a stream that lacks it, and reports whether it did. The
// other fields keep their bytes. Call it at most once.
func (c *Call) AskForUsage() bool {
	addOptions := edit{start: c.end - 1, end: c.end - 1, text: `,"stream_options":{"include_usage":true}`}
	e := cmp.Or(c.options.usageEdit, addOptions)
	if !c.streamIsTrue || c.end == 0 || e.text == "" {
		return false
	}
	c.Body = slices.Concat(c.slice(0, e.start), net.Buffers{[]byte(e.text)}, c.slice(e.end, c.Size))
	c.Size += len(e.text) - (e.end - e.start)
	return true
}

// slice returns the bytes of Body from start to end, without copying them.
func (c *Call) slice(start, end int) (chunks net.Buffers) {
	for _, chunk := range c.Body {
		if start < len(chunk) && end > 0 {
			chunks = append(chunks, chunk[max(0, start):min(end, len(chunk))])
		}
		start -= len(chunk)
		end -= len(chunk)
	}
	return chunks
}
