package httpio

import (
	"net/http"
	"strings"
	"testing"
)

// Each Accept header chooses the format of the response. A newline separates two lines of the header.
func TestAcceptIsReadWithItsWeights(t *testing.T) {
	t.Parallel()
	const json, text, stream = "", "text", "stream"
	for accept, want := range map[string]string{
		"":                                    json,
		"*/*":                                 json,
		"image/png":                           json,
		"application/json, text/plain, */*":   json, // axios sends this.
		"text/html, */*;q=0.8":                json,
		"text/plain;q=0":                      json,
		"text/plain;q=0.5, application/json":  json,
		"text/plain;q=0.5, */*":               json,
		"text/*, text/plain; Q=0":             json,
		"text/event-stream;q=0":               json,
		"text/event-stream;q=0.1, */*":        json,
		"Text/Plain; charset=utf-8":           text,
		"text/plain, application/json":        text,
		"*/*, text/plain":                     text,
		"text/*":                              json,
		"application/*;q=0, */*":              json,
		"application/json;q=0.1\ntext/plain":  text,
		"application/json\nTEXT/event-stream": stream,
	} {
		r := &http.Request{Header: http.Header{"Accept": strings.Split(accept, "\n")}}
		if WantsText(r) != (want == text) || WantsEventStream(r) != (want == stream) {
			t.Errorf("%q: got text %v and stream %v, want %v and %v",
				accept, WantsText(r), WantsEventStream(r), want == text, want == stream)
		}
	}
}
