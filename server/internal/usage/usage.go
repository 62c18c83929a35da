// Package usage finds what HTTP requests cost: an estimate in the request to a model API, and the real amount in a
// response.
package usage

import (
	"fmt"
	"math"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// amountMax is the largest amount of a budget.
const amountMax = 1 << 53

// HeaderName matches the names of headers that a configuration may have.
var HeaderName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,128}$`)

// Tokens are those of a call to a model.
type Tokens struct{ Input, Output int64 }

// Part says which tokens a budget counts: llm, llm:input or llm:output.
type Part string

// Valid reports whether p is one of the three.
func (p Part) Valid() bool { return p == "llm" || p == "llm:input" || p == "llm:output" }

// Of returns that part of t, at most 2^53.
func (p Part) Of(t Tokens) int64 {
	switch p {
	case "llm:input":
		t.Output = 0
	case "llm:output":
		t.Input = 0
	}
	return min(t.Input+t.Output, amountMax)
}

// Source says where a response has the real cost in a budget.
type Source struct {
	Budget string
	// Part is empty for a header or a JSON field.
	Part         Part
	header, path string
}

// ParseSources reads, by budget, header:NAME, json:FIELD or a Part.
func ParseSources(used map[string]string) (sources []Source, err error) {
	for budget, text := range used {
		switch kind, name, _ := strings.Cut(text, ":"); {
		case budget != "" && Part(text).Valid():
			sources = append(sources, Source{Budget: budget, Part: Part(text)})
		case budget != "" && kind == "header" && HeaderName.MatchString(name):
			sources = append(sources, Source{Budget: budget, header: http.CanonicalHeaderKey(name)})
		case budget != "" && kind == "json" && !slices.Contains(strings.Split(name, "."), ""):
			sources = append(sources, Source{Budget: budget, path: "." + name})
		default:
			return nil, fmt.Errorf(
				"invalid source of usage %q: write it like tokens=header:X-Tokens, tokens=json:usage.total_tokens, "+
					"tokens=llm, tokens=llm:input or tokens=llm:output", budget+"="+text)
		}
	}
	return sources, nil
}

// InBody reports whether a source is in the body of the response, which must then not be compressed.
func InBody(sources []Source) bool {
	return slices.ContainsFunc(sources, func(s Source) bool { return s.header == "" })
}

// parseAmount reads a number from 0 to amountMax, rounded up.
func parseAmount(text string) (int64, bool) {
	if n, err := strconv.ParseFloat(text, 64); err == nil && n >= 0 && n <= amountMax {
		return int64(math.Ceil(n)), true
	}
	return 0, false
}
