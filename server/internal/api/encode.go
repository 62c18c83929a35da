package api

import (
	"encoding/json"

	fastjson "github.com/segmentio/encoding/json"

	"github.com/permitd/permitd/server/internal/parse"
)

// Encode returns v as a line of JSON that is safe to print on a terminal.
func Encode(v any) []byte {
	const usualBytes = 384
	text, err := AppendJSON(make([]byte, 0, usualBytes), v)
	if err != nil {
		panic(err) // Only a bug in one of this package's types can cause this.
	}
	return append(parse.PrintableJSON(text), '\n')
}

// AppendJSON appends v as JSON.
//
// Most answers are grants and releases, which the Go client's JSON library encodes in a quarter of the time. It gets
// only those, because it lacks omitzero, and misreads a struct that embeds a pointer.
func AppendJSON(b []byte, v any) ([]byte, error) {
	switch v.(type) {
	case Grant, GrantedMessage, Consumed, ConsumedMessage, Released, ReleasedMessage:
		return fastjson.Append(b, v, fastjson.EscapeHTML|fastjson.SortMapKeys)
	}
	text, err := json.Marshal(v)
	if len(text) > cap(b) && len(b) == 0 { // An export can have many megabytes, which a copy would double.
		return text, err
	}
	return append(b, text...), err
}
