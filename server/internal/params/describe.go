package params

import (
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/server/internal/parse"
)

// This file describes for an error message what a Go type accepts.

// fieldLike matches what somebody may have meant as the name of a field.
var fieldLike = regexp.MustCompile(`^[A-Za-z_][\w.*-]*$`)

// unknownField returns the error for a field of the JSON object that the struct type t lacks.
func unknownField(field string, t reflect.Type, object []byte) error {
	// Released clients match the first two words.
	detail := fmt.Sprintf("unknown field %.500q (known: %s)", field, listFields(t))
	if !fieldLike.MatchString(field) { // A body in YAML or XML, say, is read as a form with one odd name.
		detail += `; send a JSON object, {"FIELD":VALUE}, or a form, FIELD=VALUE`
	}
	isPartOfRate := slices.Contains([]string{"burst", "per", "period", "window"}, field)
	if isPartOfRate && slices.Contains(appendFields(nil, t), "rate") {
		detail += fmt.Sprintf("; the period and the burst are written in the field rate, as in %.64s", meantRate(object))
	}
	return &Error{Field: field, Detail: detail, Unknown: true}
}

// meantRate returns the rate that a JSON object such as {"rate":100,"per":"1h"} means, or an example.
func meantRate(object []byte) string {
	var given struct{ Rate, Limit, Burst, Per, Period, Window jsontext.Value }
	_ = json.Unmarshal(object, &given, json.MatchCaseInsensitiveNames(true)) // The fields before an error are enough.
	rate := Unquote(given.Rate)
	var list []string
	if json.Unmarshal(given.Rate, &list) == nil {
		rate = strings.Join(list, ";")
	}
	return parse.RateParts{
		Rate:   rate,
		Limit:  Unquote(given.Limit),
		Burst:  Unquote(given.Burst),
		Period: cmp.Or(Unquote(given.Per), Unquote(given.Period), Unquote(given.Window)),
	}.Join()
}

// listFields lists the JSON names of the struct type t in the order of their declaration, so declare the usual fields
// first.
func listFields(t reflect.Type) string {
	return cmp.Or(strings.Join(appendFields(nil, t), ", "), "none")
}

func appendFields(names []string, t reflect.Type) []string {
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && f.Type.Kind() == reflect.Struct:
			names = appendFields(names, f.Type)
		case name != "" && name != "-" && !slices.Contains(names, name):
			names = append(names, name)
		}
	}
	return names
}

// describeValue says which JSON values the type t takes, such as "an integer".
func describeValue(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Pointer:
		return describeValue(t.Elem())
	case reflect.Struct:
		if t == reflect.TypeFor[time.Time]() {
			return `a time with its zone, such as "2026-01-05T09:00:00Z"`
		}
		return "an object with the fields " + listFields(t)
	case reflect.Map:
		return "an object that maps each name to " + describeValue(t.Elem())
	case reflect.Slice:
		return "a list in which each item is " + describeValue(t.Elem())
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	default:
		return "an integer"
	}
}
