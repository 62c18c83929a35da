package server

import (
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

const notNamed = math.MaxInt

// weightOf returns the weight that Accept gives a media type, which is that of the most specific range that covers it.
// position is where the header names the type itself, or notNamed.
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

// prefers reports whether a client names a media type and prefers it to JSON. Of equal weights, the type that it names
// first wins. Nothing is refused with 406: a client that accepts neither gets JSON.
func prefers(r *http.Request, mediaType string) bool {
	weight, position := weightOf(r, mediaType)
	if weight <= 0 || position == notNamed {
		return false
	}
	return !slices.ContainsFunc([]string{"application/json", "application/problem+json"}, func(json string) bool {
		other, otherPosition := weightOf(r, json)
		return other > weight || (other == weight && otherPosition <= position)
	})
}

// wantsText reports whether a client prefers text/plain to JSON, as scripts do.
func wantsText(r *http.Request) bool { return prefers(r, "text/plain") }

// wantsEventStream reports whether a client names the stream, which never ends, and does not give JSON more weight.
func wantsEventStream(r *http.Request) bool {
	weight, position := weightOf(r, "text/event-stream")
	json, _ := weightOf(r, "application/json")
	return position != notNamed && weight > 0 && weight >= json
}
