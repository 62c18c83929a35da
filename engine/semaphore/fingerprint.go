package semaphore

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// fingerprint hashes what a request with a key must have in common with its repetitions. A policy changes TTL, priority
// and cost, so they do not count for a request that was weighed, which the lowest bit tells.
//
// Fingerprints are stored, so the text must stay byte for byte what encoding/json made of these fields in format 2.
func (a *Acquire) fingerprint(weighed bool) uint64 {
	wants := a.Wants
	if len(wants) > 1 {
		wants = slices.SortedFunc(slices.Values(wants), func(a, b Want) int {
			return cmp.Compare(a.Semaphore, b.Semaphore)
		})
	}
	b := append(make([]byte, 0, 256), `{"id":"","wants":[`...)
	for _, w := range wants {
		b = appendQuoted(append(b, `{"semaphore":`...), w.Semaphore)
		b = append(strconv.AppendInt(append(b, `,"permits":`...), int64(w.Permits), 10), "},"...)
	}
	b[len(b)-1] = ']'
	if a.AllFree {
		b = append(b, `,"all_free":true`...)
	}
	if a.Consume {
		b = append(b, `,"consume":true`...)
	}
	bit := uint64(1)
	if !weighed {
		bit = 0
		b = appendNonzero(b, `,"ttl":`, int64(a.TTL))
		b = appendNonzero(b, `,"priority":`, int64(a.Priority))
	}
	b = appendNonzero(b, `,"limit":`, int64(a.Limit))
	if len(a.Attributes) > 0 {
		b = append(b, `,"attributes":{`...)
		for _, name := range slices.Sorted(maps.Keys(a.Attributes)) {
			b = append(appendQuoted(append(appendQuoted(b, name), ':'), a.Attributes[name]), ',')
		}
		b[len(b)-1] = '}'
	}
	if !weighed && len(a.Cost) > 0 {
		for _, name := range slices.Sorted(maps.Keys(a.Cost)) {
			b = strconv.AppendInt(appendQuoted(b, name), a.Cost[name], 10)
		}
	}
	hash := fnv.New64a()
	_, _ = hash.Write(append(b, "}\n"...)) // Writing to a hash never fails.
	return hash.Sum64()&^1 | bit
}

// isRepeatedBy reports whether a has the parameters of r. It compares the half of the fingerprints that tombstones
// keep.
func (r *request) isRepeatedBy(a *Acquire) bool {
	return uint32(a.fingerprint(r.fingerprint&1 == 1)) == uint32(r.fingerprint)
}

func appendNonzero(b []byte, field string, n int64) []byte {
	if n == 0 {
		return b
	}
	return strconv.AppendInt(append(b, field...), n, 10)
}

// shortEscapes has the characters that JSON writes as a backslash and one more character.
var shortEscapes = [...]string{'"': `\"`, '\\': `\\`, '\b': `\b`, '\f': `\f`, '\n': `\n`, '\r': `\r`, '\t': `\t`}

// appendQuoted appends text as the JSON string that Go 1.26 writes. It does not call encoding/json, whose bytes depend
// on the version of Go, because servers of one cluster must agree on every fingerprint.
func appendQuoted(b []byte, text string) []byte {
	b = append(b, '"')
	for i, r := range text {
		invalidByte := r == utf8.RuneError && !strings.HasPrefix(text[i:], string(utf8.RuneError))
		switch {
		case int(r) < len(shortEscapes) && shortEscapes[r] != "":
			b = append(b, shortEscapes[r]...)
		case r < ' ', r == '<', r == '>', r == '&', r == '\u2028', r == '\u2029', invalidByte:
			b = fmt.Appendf(b, `\u%04x`, r)
		default:
			b = utf8.AppendRune(b, r)
		}
	}
	return append(b, '"')
}
