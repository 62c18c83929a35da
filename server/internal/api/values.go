package api

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/permitd/permitd/server/internal/params"
	"github.com/permitd/permitd/server/internal/parse"
)

// This file has the types of JSON values that have their own syntax. The text of a params.ValueError says what the
// value must be.

// Duration is written with its unit: "25s", "1h30m". Only 0 needs none.
type Duration time.Duration

func (d *Duration) UnmarshalJSON(text []byte) error { return d.unmarshal(text, parse.Duration) }

func (d *Duration) unmarshal(text []byte, read func(string) (time.Duration, error)) error {
	v, err := read(params.Unquote(text))
	invalid, _ := errors.AsType[*parse.Error](err)
	switch {
	case string(text) == "null": // It does not parse, but is accepted as 0.
	case invalid != nil:
		return params.ValueError(invalid.Expected())
	case v < 0:
		return params.ValueError("a duration that is not negative")
	}
	*d = Duration(v)
	return nil
}

func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// String writes 1h where time.Duration writes 1h0m0s.
func (d Duration) String() string { return parse.FormatDuration(time.Duration(d)) }

// Within refuses a duration above a limit.
func (d Duration) Within(field string, most time.Duration) error {
	if time.Duration(d) > most {
		return BadRequest(field, "%s may be up to %s", field, Duration(most))
	}
	return nil
}

// Lifetime is a duration that refuses an explicit 0. The engine takes 0 for the default, while a user who writes 0
// probably means "at once" or "for ever".
type Lifetime Duration

func (l *Lifetime) UnmarshalJSON(text []byte) error {
	if err := (*Duration)(l).UnmarshalJSON(text); err != nil || *l > 0 || string(text) == "null" {
		return err
	}
	return params.ValueError("more than 0; leave it out for the default")
}

func (l Lifetime) MarshalText() ([]byte, error) { return Duration(l).MarshalText() }

// PolicyTimeout is a duration whose error advises a value that a policy's timeout can have.
type PolicyTimeout Duration

func (t *PolicyTimeout) UnmarshalJSON(text []byte) error {
	return (*Duration)(t).unmarshal(text, parse.PolicyTimeout)
}

func (t PolicyTimeout) MarshalText() ([]byte, error) { return Duration(t).MarshalText() }

// Permits is how many permits a request asks for: a number, "all_free", or of several semaphores {"gpu":2,"licence":1}.
// The zero value is one permit.
type Permits struct {
	count       int
	allFree     bool
	bySemaphore map[string]int
}

func (p *Permits) UnmarshalJSON(text []byte) error {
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

// Amount is a number of at least 1. In a PATCH, a string with a sign, such as "+5", is added to the stored value.
type Amount uint

func (a *Amount) UnmarshalJSON(text []byte) error {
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
		return errors.Join(errBelowOne, params.ValueError(fmt.Sprintf("at least 1, not %d", n)))
	}
	*a = Amount(n)
	return nil
}

// errBelowOne marks the error of an Amount that is 0 or negative.
var errBelowOne = errors.New("the amount is too low")

// Costs has an amount for each budget. A null amount is refused: JavaScript encodes NaN as null, so a caller's
// miscalculation would otherwise make the request free.
type Costs map[string]int64

func (c *Costs) UnmarshalJSON(text []byte) error {
	var amounts map[string]*int64
	valid := json.Unmarshal(text, &amounts) == nil
	*c = make(Costs, len(amounts))
	for name, n := range amounts {
		valid = valid && n != nil
		if valid {
			(*c)[name] = *n
		}
	}
	if !valid && text[0] == '{' { // The object may come from a form, in which an example in JSON would not work.
		return params.ValueError(fmt.Sprintf("an integer for each budget, not %.64s", text))
	}
	if !valid {
		return params.ValueError(fmt.Sprintf(`an integer for each budget, such as {"tokens":12000}, not %.64s`, text))
	}
	return nil
}

// Milliseconds converts d to milliseconds with three decimals, since a node may answer within microseconds.
func Milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
