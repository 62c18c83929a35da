package usage

// OpenAI's streams report their usage only if the call has "stream_options":{"include_usage":true}. This file edits the
// bytes of a call to say that. It does not decode the options, since that could take many times their size in memory.

import (
	"bytes"
	"net"
	"slices"
)

// edit replaces the bytes of Call.Body from the offset start up to the offset end by text. A zero edit changes nothing.
type edit struct {
	start, end int
	text       string
}

// appendToObject returns the edit that inserts text before the closing brace of the object that ends at objectEnd.
func appendToObject(objectEnd int, text string) edit {
	closingBrace := objectEnd - len("}")
	return edit{start: closingBrace, end: closingBrace, text: text}
}

// streamOptions works out how a call's stream_options must change to ask for the usage.
type streamOptions struct {
	// usageEdit is the result, and found says that the call has stream_options at all.
	usageEdit edit
	found     bool
	// These fields describe the members of the stream_options that are being read. memberEdit sets include_usage.
	hasIncludeUsage, hasOtherMembers bool
	memberEdit                       edit
}

// visit gets each JSON value of the call, and an object after its members. If a key is repeated, the last one counts.
func (o *streamOptions) visit(v value) {
	switch {
	case string(v.path) == ".stream_options.include_usage":
		o.hasIncludeUsage = true
		o.memberEdit = edit{}
		if !v.is("true") {
			o.memberEdit = edit{start: v.start, end: v.end, text: "true"}
		}
	case bytes.HasPrefix(v.path, []byte(".stream_options.")):
		o.hasOtherMembers = true
	case string(v.path) == ".stream_options":
		// This resets the fields that describe the members, because the body may repeat the key stream_options.
		*o = streamOptions{found: true, usageEdit: o.editFor(v)}
	}
}

// editFor returns the edit for the complete value of stream_options, whose members have been visited.
func (o *streamOptions) editFor(options value) edit {
	switch {
	case o.hasIncludeUsage:
		return o.memberEdit
	case o.hasOtherMembers:
		return appendToObject(options.end, `,"include_usage":true`)
	case options.object, options.is("null"): // The options are {} or null.
		return edit{start: options.start, end: options.end, text: `{"include_usage":true}`}
	}
	return edit{} // The upstream will refuse options of any other type.
}

// AskForUsage sets stream_options.include_usage in the Body of a stream that lacks it, and reports whether it did. The
// other fields keep their bytes. Call it at most once.
func (c *Call) AskForUsage() bool {
	e := c.options.usageEdit
	if !c.options.found {
		e = appendToObject(c.end, `,"stream_options":{"include_usage":true}`)
	}
	isJSON := c.end > 0
	if !isJSON || !c.streamIsTrue || e == (edit{}) {
		return false
	}
	c.Body = slices.Concat(c.slice(0, e.start), net.Buffers{[]byte(e.text)}, c.slice(e.end, c.Size))
	c.Size += len(e.text) - (e.end - e.start)
	return true
}

// slice returns the bytes of Body from the offset start up to the offset end, without copying them.
func (c *Call) slice(start, end int) (chunks net.Buffers) {
	chunkStart := 0
	for _, chunk := range c.Body {
		if from, to := max(start-chunkStart, 0), min(end-chunkStart, len(chunk)); from < to {
			chunks = append(chunks, chunk[from:to])
		}
		chunkStart += len(chunk)
	}
	return chunks
}
