package httpio

import (
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// This file chooses the format of an answer by the request's Accept header. A weight is the header's q value, from 0
// to 1. For example, "text/plain, */*;q=0.5" gives text/plain the weight 1, and JSON the weight 0.5.

// notNamed is the position of a media type that Accept does not list by its full name.
const notNamed = math.MaxInt

// weightOf returns the weight that Accept gives mediaType. The most specific entry counts: text/plain, then its family
// text/*, then */*. position is the index of the entry that names mediaType in full, or notNamed.
func weightOf(r *http.Request, mediaType string) (weight float64, position int) {
	hasFamily := false
	for item := range strings.SplitSeq(strings.ToLower(strings.Join(r.Header["Accept"], ",")), ",") {
		media, parameters, _ := strings.Cut(item, ";")
		media = strings.TrimSpace(media)
		switch family, isFamily := strings.CutSuffix(media, "*"); {
		case media == mediaType:
			return qOf(parameters), position
		case isFamily && strings.HasSuffix(family, "/") && strings.HasPrefix(mediaType, family):
			weight = qOf(parameters)
			hasFamily = true
		case media == "*/*" && !hasFamily:
			weight = qOf(parameters)
		}
		position++
	}
	return weight, notNamed
}

// qOf returns the parameter q of a media range, or 1.
func qOf(parameters string) float64 {
	for parameter := range strings.SplitSeq(parameters, ";") {
		if value, ok := strings.CutPrefix(strings.TrimSpace(parameter), "q="); ok {
			if q, err := strconv.ParseFloat(value, 64); err == nil {
				return q
			}
		}
	}
	return 1
}

// Prefers reports whether Accept names mediaType and ranks it above JSON. With equal weights, the type that is named
// first wins. Nothing is refused with 406: a client that accepts neither gets JSON.
func Prefers(r *http.Request, mediaType string) bool {
	weight, position := weightOf(r, mediaType)
	if weight <= 0 || position == notNamed {
		return false
	}
	return !slices.ContainsFunc([]string{"application/json", "application/problem+json"}, func(json string) bool {
		other, otherPosition := weightOf(r, json)
		return other > weight || (other == weight && otherPosition <= position)
	})
}

// WantsText reports whether a client prefers text/plain to JSON, as scripts do.
func WantsText(r *http.Request) bool { return Prefers(r, "text/plain") }

// WantsEventStream reports whether Accept names text/event-stream, and does not give JSON more weight. A wildcard is
// not enough, because the stream never ends.
func WantsEventStream(r *http.Request) bool {
	weight, position := weightOf(r, "text/event-stream")
	json, _ := weightOf(r, "application/json")
	return position != notNamed && weight > 0 && weight >= json
}
