package server

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/permitd/permitd/server/internal/params"
	"github.com/permitd/permitd/server/internal/parse"
)

// This file has the types of JSON values that have their own syntax. The text of a params.ValueError says what the
// value must be.

// duration is written with its unit: "25s", "1h30m". Only 0 needs none.
type duration time.Duration

func (d *duration) UnmarshalJSON(text []byte) error {
	v, err := parse.Duration(params.Unquote(text))
	invalid, _ := errors.AsType[*parse.Error](err)
	switch {
	case string(text) == "null": // It does not parse, but is accepted as 0.
	case invalid != nil:
		return params.ValueError(invalid.Expected())
	case v < 0:
		return params.ValueError("a duration that is not negative")
	}
	*d = duration(v)
	return nil
}

func (d duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// String writes 1h where time.Duration writes 1h0m0s.
func (d duration) String() string { return parse.FormatDuration(time.Duration(d)) }

// within refuses a duration above a limit.
func (d duration) within(field string, most time.Duration) error {
	if time.Duration(d) > most {
		return badRequest(field, "%s may be up to %s", field, duration(most))
	}
	return nil
}

// lifetime is a duration that refuses an explicit 0. The engine takes 0 for the default, while a user who writes 0
// probably means "at once" or "for ever".
type lifetime duration

func (l *lifetime) UnmarshalJSON(text []byte) error {
	if err := (*duration)(l).UnmarshalJSON(text); err != nil || *l > 0 || string(text) == "null" {
		return err
	}
	return params.ValueError("more than 0; leave it out for the default")
}

func (l lifetime) MarshalText() ([]byte, error) { return duration(l).MarshalText() }

// permits is how many permits a request asks for: a number, "all_free", or of several semaphores {"gpu":2,"licence":1}.
// The zero value is one permit.
type permits struct {
	count       int
	allFree     bool
	bySemaphore map[string]int
}

func (p *permits) UnmarshalJSON(text []byte) error {
	switch {
	case string(text) == `"all_free"`:
		p.allFree = true
	case text[0] == '{':
		if json.Unmarshal(text, &p.bySemaphore) != nil || len(p.bySemaphore) == 0 {
			return params.ValueError(`an object of numbers, such as {"gpu":2,"licence":1}`)
		}
	case json.Unmarshal(text, &p.count) != nil || p.count < 1:
		return params.ValueError(fmt.Sprintf(`an integer of at least 1, or "all_free", not %.64s`, text))
	}
	return nil
}

// amount is a number of at least 1. In a PATCH, a string with a sign, such as "+5", is added to the stored value.
type amount uint

func (a *amount) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		*a = 0 // the default
		return nil
	}
	written := params.Unquote(text)
	relative := text[0] == '"'
	n, err := parse.Int(written)
	hasSign := strings.IndexAny(written, "+- ") == 0 // A form decodes + to a space.
	if err != nil || (relative && !hasSign) {
		return params.ValueError(fmt.Sprintf(`an integer of at least 1, or a change such as "+5", not %.64s`, text))
	}
	if relative {
		n += int(*a)
	}
	if n < 1 {
		return params.ValueError(fmt.Sprintf("at least 1, not %d", n))
	}
	*a = amount(n)
	return nil
}

// hasRelativeAmount reports whether the body of a valid PATCH changes an amount by a difference, such as "+5".
func hasRelativeAmount(patch []byte) bool {
	var amounts struct {
		Limit      jsontext.Value `json:"limit"`
		MaxWaiters jsontext.Value `json:"max_waiters"`
	}
	// The body was checked already, so the decoder need not remember each name to find duplicates.
	_ = json.Unmarshal(patch, &amounts, jsontext.AllowDuplicateNames(true))
	return amounts.Limit.Kind() == '"' || amounts.MaxWaiters.Kind() == '"'
}

// costs has an amount for each budget. A null amount is refused: JavaScript encodes NaN as null, so a caller's
// miscalculation would otherwise make the request free.
type costs map[string]int64

func (c *costs) UnmarshalJSON(text []byte) error {
	var amounts map[string]*int64
	valid := json.Unmarshal(text, &amounts) == nil
	*c = make(costs, len(amounts))
	for name, n := range amounts {
		valid = valid && n != nil
		if valid {
			(*c)[name] = *n
		}
	}
	if !valid {
		return params.ValueError(fmt.Sprintf(`an integer for each budget, such as {"tokens":12000}, not %.64s`, text))
	}
	return nil
}

// milliseconds converts d to milliseconds with three decimals, since a node may answer within microseconds.
func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
