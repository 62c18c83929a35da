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
	// overloadCodes say that the provider is busy, whatever the caller's rate is.
	overloadCodes = []string{
		"overloaded_error", "server_is_overloaded", "slow_down", "no_capacity", "UNAVAILABLE", "503", "529",
	}

	// billingCode matches the codes with which OpenAI and Anthropic say that a key has no credit left. Both have a code
	// for each level of spend limit, such as project_spend_limit_exceeded and contract_spend_limit_reached.
	billingCode = regexp.MustCompile(`insufficient_quota|credit_balance_exhausted|organization_usage_limit_exceeded|` +
		`billing_not_active|billing_hard_limit_reached|_spend_limit_(exceeded|reached)`)
	// callerInText matches the messages of a CauseCaller that has the code of an ordinary rate limit. The first line is
	// for OpenAI, the second for Anthropic, and the third for Gemini.
	callerInText = regexp.MustCompile(`Request too large|per day \([RT]PD\)|` +
		`(Extra usage is|Usage credits are) required|` +
		`credits are depleted|spending cap|, limit: 0\b`)
)

// Cause is why a provider has refused a call. If an error names several causes, the highest counts.
type Cause int

const (
	// CauseNone means that there is no known refusal.
	CauseNone Cause = iota
	// CauseLoad is an overload or a rate limit, against which fewer calls at once help.
	CauseLoad
	// CauseCaller is a key whose credit or daily quota is used up, or a call that can never fit.
	CauseCaller
)

// errorText is what one JSON document says in the fields in which providers describe an error. No model writes into
// these fields.
type errorText struct {
	// delay is how long the error asks the caller to wait.
	delay time.Duration
	// rateLimited is true if the code is one of rateLimitCodes.
	rateLimited bool
	// billing is true if the code matches billingCode.
	billing bool
	// tokenLimit is true if the message links to Alibaba's limit of tokens per minute.
	tokenLimit bool
	cause      Cause
}

func (e *errorText) visit(v value) {
	switch string(bytes.TrimPrefix(v.path, []byte("[]"))) {
	case ".message", ".error.message", ".response.error.message":
		if match := delayInText.FindSubmatch(v.text); match != nil {
			e.delay, _ = time.ParseDuration(strings.ReplaceAll(string(match[1]), " ", "")) // An invalid delay is none.
		}
		e.tokenLimit = e.tokenLimit || bytes.Contains(v.text, []byte("error-code#token-limit"))
		if callerInText.Match(v.text) {
			e.cause = CauseCaller
		}
	case ".error.details[].retryDelay":
		e.delay, _ = time.ParseDuration(string(v.text))
	case ".error.details[].violations[].quotaId":
		if bytes.Contains(v.text, []byte("PerDay")) {
			e.cause = CauseCaller
		}
	case ".code", ".error.code", ".error.type", ".error.status", ".error.details.error_code", ".response.error.code":
		code := string(v.text)
		e.rateLimited = e.rateLimited || slices.Contains(rateLimitCodes, code)
		e.billing = e.billing || billingCode.MatchString(code)
		if e.billing {
			e.cause = CauseCaller
		} else if e.rateLimited || slices.Contains(overloadCodes, code) {
			e.cause = max(e.cause, CauseLoad)
		}
	}
	// Alibaba gives this rate limit the code insufficient_quota. The message alone may be a quote of the request.
	if e.tokenLimit && e.billing {
		e.cause = CauseLoad
	}
}

// ReadError returns the cause that the body of an error response names, and the delay that its message asks for, or 0.
// The body may be an event of a stream.
func ReadError(body []byte) (Cause, time.Duration) {
	var found errorText
	s := scanner{visit: found.visit}
	s.write(body[max(0, bytes.IndexByte(body, '{')):])
	return found.cause, found.delay
}
