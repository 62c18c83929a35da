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

// Tokens counts the input and output tokens of a call to a model.
type Tokens struct{ Input, Output int64 }

// Part says which tokens a budget counts: llm, llm:input or llm:output.
type Part string

// Valid reports whether p is llm, llm:input or llm:output.
func (p Part) Valid() bool { return p == "llm" || p == "llm:input" || p == "llm:output" }

// Of returns how many of the tokens in t count for p, at most 2^53.
func (p Part) Of(t Tokens) int64 {
	switch p {
	case "llm:input":
		t.Output = 0
	case "llm:output":
		t.Input = 0
	}
	return min(t.Input+t.Output, amountMax)
}

// Source says where a response reports the real cost that one budget is charged: in a header, in a JSON field, or as
// the token counts of a model API.
type Source struct {
	Budget string
	// Part is empty for a header or a JSON field.
	Part Part
	// header is the name of the header, or "".
	header string
	// path is the JSON field with a dot before each key, as in .usage.total_tokens, or "".
	path string
	// factor multiplies the number in the header or the field.
	factor float64
}

// factorAtEnd matches a source whose last * is followed by something like a number. Any other * is part of a name.
var factorAtEnd = regexp.MustCompile(`^(.*)\*([-+]?\.?[0-9][^*]*)$`)

// ParseSources parses used, which maps each budget to header:NAME, json:FIELD or a Part. NAME and FIELD may end in
// *FACTOR. For example, usd=json:usage.cost*1000000 charges the budget usd a million times the field usage.cost. A Part
// takes no factor, which would put its usage into another unit than its estimate.
func ParseSources(used map[string]string) (sources []Source, err error) {
	for budget, text := range used {
		source, factorText := text, "1"
		if match := factorAtEnd.FindStringSubmatch(text); match != nil {
			source, factorText = match[1], match[2]
		}
		factor, ok := parseNumber(factorText)
		partHasFactor := source != text && Part(source).Valid()
		switch kind, name, _ := strings.Cut(source, ":"); {
		case !ok || factor == 0 || partHasFactor:
			return nil, fmt.Errorf("invalid factor in %q: write a number above 0 and up to 2^53 after a header or a "+
				"JSON field, like usd=json:usage.cost*1000000", budget+"="+text)
		case budget != "" && Part(text).Valid():
			sources = append(sources, Source{Budget: budget, Part: Part(text)})
		case budget != "" && kind == "header" && HeaderName.MatchString(name):
			sources = append(sources, Source{Budget: budget, header: http.CanonicalHeaderKey(name), factor: factor})
		case budget != "" && kind == "json" && !slices.Contains(strings.Split(name, "."), ""):
			sources = append(sources, Source{Budget: budget, path: "." + name, factor: factor})
		default:
			return nil, fmt.Errorf(
				"invalid source of usage %q: write it like tokens=header:X-Tokens, tokens=json:usage.total_tokens, "+
					"tokens=llm, tokens=llm:input or tokens=llm:output", budget+"="+text)
		}
	}
	return sources, nil
}

// InBody reports whether any source is in the body of the response, which must then not be compressed.
func InBody(sources []Source) bool {
	return slices.ContainsFunc(sources, func(s Source) bool { return s.header == "" })
}

// amount reads a number and multiplies it by the source's factor. Both number and product are from 0 to amountMax.
func (s Source) amount(text string) (float64, bool) {
	n, ok := parseNumber(text)
	if !ok || s.factor == 1 {
		return n, ok
	}
	// In floating point, 0.000123 times a million is a little more than 123, and would be rounded up to 124.
	const exactDigits = 15
	return parseNumber(strconv.FormatFloat(n*s.factor, 'g', exactDigits, 64))
}

// parseAmount reads a number from 0 to amountMax, rounded up.
func parseAmount(text string) (int64, bool) {
	n, ok := parseNumber(text)
	return int64(math.Ceil(n)), ok
}

// parseNumber reads a number from 0 to amountMax.
func parseNumber(text string) (float64, bool) {
	if n, err := strconv.ParseFloat(text, 64); err == nil && n >= 0 && n <= amountMax {
		return n, true
	}
	return 0, false
}
