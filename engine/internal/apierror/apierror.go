// Package apierror defines the error with which the rules refuse a call: a stable kind for programs, and a text for
// people. Package semaphore exports it, and it is here so that the packages below semaphore can return one. They also
// share its check of texts.
package apierror

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Error says why a request was refused, for other reasons than that no permit was free. It travels between servers as
// it is. errors.Is compares kinds: errors.Is(err, ErrUnknownLease).
type Error struct {
	// Kind is the kind of one of the Err variables of package semaphore. It is stable, so programs may compare it.
	Kind string `json:"kind"`
	// Detail tells people what is wrong and what to do.
	Detail string `json:"detail,omitempty"`
	// Field names the parameter, for the kind invalid.
	Field string `json:"field,omitempty"`

	Semaphore string `json:"semaphore,omitempty"`
	// Limit is the semaphore's limit, for limit_mismatch and weight_exceeds_limit.
	Limit int `json:"limit,omitempty"`
	// Yours is the request's limit, for limit_mismatch.
	Yours int `json:"yours,omitempty"`
	// Requested and Weight are set for weight_exceeds_limit.
	Requested int `json:"requested,omitempty"`
	Weight    int `json:"weight,omitempty"`
	// Reason is the operator's reason for lease_broken and lease_revoked, and the policy's for denied_by_policy.
	// For lease_expired, it is set if a renewal could not have helped.
	Reason string `json:"reason,omitempty"`
	// Budget names the budget, for cost_exceeds_burst.
	Budget string `json:"budget,omitempty"`
	// Burst is the largest cost that this budget allows.
	Burst int64 `json:"burst,omitempty"`
	// Policy names the policy that denied the request or failed.
	Policy string `json:"policy,omitempty"`
}

func (e *Error) Error() string {
	if e.Detail == "" {
		return e.Kind
	}
	return e.Detail
}

// Is reports whether target is an *Error of the same kind.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	return ok && t.Kind == e.Kind
}

// The kinds that the packages below semaphore return.
var (
	ErrInvalid    = &Error{Kind: "invalid"}
	ErrOverloaded = &Error{Kind: "too_many_requests"}
)

// Invalid returns an ErrInvalid that names a field, and says what is wrong with it.
func Invalid(field, format string, args ...any) *Error {
	return &Error{Kind: ErrInvalid.Kind, Field: field, Detail: field + ": " + fmt.Sprintf(format, args...)}
}

// ValidText returns an *Error that names the field unless text is UTF-8 of shortest to longest bytes, and has no
// character for which IsControl is true.
func ValidText(field, text string, shortest, longest int) error {
	switch {
	case len(text) < shortest:
		return Invalid(field, "must not be empty")
	case len(text) > longest:
		return Invalid(field, "must be at most %d bytes", longest)
	case PrintableASCII(text):
		return nil
	case !utf8.ValidString(text):
		return Invalid(field, "must be valid UTF-8")
	}
	if i := strings.IndexFunc(text, IsControl); i >= 0 {
		r, _ := utf8.DecodeRuneInString(text[i:])
		return Invalid(field, "must not have the control character %U", r)
	}
	return nil
}

// IsControl reports whether r is a control character, a line or paragraph separator, or a mark that changes the
// direction of writing.
func IsControl(r rune) bool {
	return unicode.IsControl(r) ||
		(r > unicode.MaxLatin1 && unicode.In(r, unicode.Zl, unicode.Zp, unicode.Bidi_Control))
}

// PrintableASCII reports whether a text has only the characters from space to ~.
func PrintableASCII(text string) bool {
	for i := range len(text) {
		if text[i] < ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}
