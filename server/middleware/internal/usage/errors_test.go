package usage

import (
	"io"
	"net/http"
	"slices"
	"testing"
)

// The Cause of a provider's error says whether less load would help (CauseLoad), or the caller's own account or request
// is at fault (CauseCaller).

func TestAnErrorsCodeAndMessageTogetherGiveItsCause(t *testing.T) {
	const tokenLimit = `"message":"See https://www.alibabacloud.com/help/en/model-studio/error-code#token-limit"`
	for fields, want := range map[string]Cause{
		`"type":"rate_limit_error","details":{"error_code":"contract_spend_limit_reached"}`:            CauseCaller,
		`"type":"rate_limit_error","details":{"error_code":"linked_organization_spend_limit_reached"}`: CauseCaller,
		`"type":"rate_limit_error","details":{"error_code":"ramp_limit_exceeded"}`:                     CauseLoad,

		// With this message, insufficient_quota means a rate limit, whichever of the two comes first.
		tokenLimit + `,"code":"insufficient_quota"`:    CauseLoad,
		`"code":"insufficient_quota",` + tokenLimit:    CauseLoad,
		`"type":"invalid_request_error",` + tokenLimit: CauseNone,
	} {
		if got, _ := ReadError([]byte(`{"error":{` + fields + `}}`)); got != want {
			t.Errorf("%s: got the cause %d, want %d", fields, got, want)
		}
	}
}

// A bare error is plain JSON without "data:" in a stream of events. It counts only if it ends the stream.
func TestABareErrorInAStreamIsFoundHoweverItIsSplit(t *testing.T) {
	const (
		text = "data: {\"candidates\":[]}\r\n\r\n"
		bare = "{\n  \"error\": {\n    \"code\": 503,\n    \"message\": \"Busy.\"\n  }\n}"
	)
	for name, test := range map[string]struct {
		stream string
		want   Cause
	}{
		"alone":                 {bare, CauseLoad},
		"after text":            {text + bare + "\n", CauseLoad},
		"after a broken object": {"{\"a\n\n" + text + bare, CauseLoad},
		"the stream goes on":    {bare + "\n" + text, CauseNone},
		"in a comment":          {text + `: {"error":{"code":503,"message":"Busy."}}`, CauseNone},
	} {
		for size := 1; size <= len(test.stream); size++ {
			m := NewMeter(io.Discard, http.Header{"Content-Type": {"text/event-stream"}}, "", nil, false)

			for part := range slices.Chunk([]byte(test.stream), size) {
				_, _ = m.Write(part)
			}

			if got, _ := m.Refusal(); got != test.want {
				t.Fatalf("%s, in parts of %d: got the cause %d, want %d", name, size, got, test.want)
			}
		}
	}
}
