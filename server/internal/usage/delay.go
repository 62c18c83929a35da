package usage

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
	"time"
)

var (
	// delayInText matches "try again in 1m2.5s" of OpenAI, "retry in 20s" of Gemini, and "retry after 6 seconds" of
	// Azure.
	delayInText = regexp.MustCompile(
		`(?:[Rr]etry|[Tt]ry again) (?:in|after) ((?:[0-9.]+ ?(?:ms|[hms]))+)(?:econds?|inutes?|ours?)?\b`)

	rateLimitCodes = []string{
		"rate_limit_exceeded",
		"rate_limit_error",
		"too_many_requests",
		"RESOURCE_EXHAUSTED",
		"429",
	}
)

// errorText is what one JSON document says in the fields in which providers describe an error. No model writes into
// these fields.
type errorText struct {
	// delay is how long the message asks the caller to wait.
	delay time.Duration
	// rateLimited is true if the code is one of rateLimitCodes.
	rateLimited bool
}

func (e *errorText) visit(v value) {
	switch string(bytes.TrimPrefix(v.path, []byte("[]"))) {
	case ".message", ".error.message", ".response.error.message":
		if match := delayInText.FindSubmatch(v.text); match != nil {
			e.delay, _ = time.ParseDuration(strings.ReplaceAll(string(match[1]), " ", "")) // An invalid delay is none.
		}
	case ".code", ".error.code", ".error.type", ".error.status", ".response.error.code":
		e.rateLimited = e.rateLimited || slices.Contains(rateLimitCodes, string(v.text))
	}
}

// DelayInError returns the delay that the message in the body of an error response asks for, or 0. The body may be an
// event of a stream.
func DelayInError(body []byte) time.Duration {
	var found errorText
	s := scanner{visit: found.visit}
	s.write(body[max(0, bytes.IndexByte(body, '{')):])
	return found.delay
}
