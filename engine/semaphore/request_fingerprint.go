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

// A request with a known key counts as a retry. But a client may reuse the key "job-7" by mistake, and ask for 5
// permits where it first asked for 1. It must get ErrKeyReused, and not the lease of 1 permit. So a request keeps a
// fingerprint, a hash of its parameters, which each retry must match.

// weighedBit is the bit of a fingerprint that tells in which of the two ways a retry has to be hashed.
const weighedBit uint64 = 1

// MarkWeighed sets Weighed in a, which is what the policies have made of the request sent. A policy may change TTL,
// priority and cost, but a retry must repeat those that were sent. So a keeps the fingerprint of sent.
func (a *Acquire) MarkWeighed(sent *Acquire) {
	if sent.Key != "" {
		a.SentFingerprint = sent.ownFingerprint()
	}
	a.Weighed = true
}

// ownFingerprint returns the fingerprint for a request that begins with a. A weighed request lacks SentFingerprint if
// it has no key, or has passed through a server that does not know that field.
func (a *Acquire) ownFingerprint() uint64 { return a.fingerprint(a.Weighed && a.SentFingerprint == 0) }

// fingerprint hashes the parameters that a retry must repeat. With weighed, it leaves out TTL, priority and cost, which
// a policy may have changed, and sets weighedBit. Up to release 0.22, each request with a policy was stored in that
// way.
//
// Fingerprints are stored, so the hashed text must never change. It is what encoding/json wrote in storage format 2.
func (a *Acquire) fingerprint(weighed bool) uint64 {
	if !weighed && a.SentFingerprint != 0 {
		return a.SentFingerprint
	}
	wants := a.Wants
	if len(wants) > 1 {
		wants = slices.SortedFunc(slices.Values(wants), func(a, b Want) int {
			return cmp.Compare(a.Semaphore, b.Semaphore)
		})
	}
	b := append(make([]byte, 0, 256), `{"id":"","wants":[`...)
	for _, w := range wants {
		b = appendQuoted(append(b, `{"semaphore":`...), w.Semaphore)
		b = strconv.AppendInt(append(b, `,"permits":`...), int64(w.Permits), 10)
		b = append(b, "},"...)
	}
	b[len(b)-1] = ']' // This replaces the last comma.
	if a.AllFree {
		b = append(b, `,"all_free":true`...)
	}
	if a.Any {
		b = append(b, `,"any":true`...)
	}
	if a.Consume {
		b = append(b, `,"consume":true`...)
	}
	bit := weighedBit
	if !weighed {
		bit = 0
		b = appendNonzero(b, `,"ttl":`, int64(a.TTL))
		b = appendNonzero(b, `,"priority":`, int64(a.Priority))
	}
	b = appendNonzero(b, `,"limit":`, int64(a.Limit))
	if len(a.Attributes) > 0 {
		b = append(b, `,"attributes":{`...)
		for _, name := range slices.Sorted(maps.Keys(a.Attributes)) {
			b = append(appendQuoted(b, name), ':')
			b = append(appendQuoted(b, a.Attributes[name]), ',')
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
	return hash.Sum64()&^weighedBit | bit
}

// isRepeatedBy reports whether a has the parameters of r. It compares only the low 32 bits of the fingerprints, since
// the tombstone of an ended request (request_index_ended.go) keeps no more. So few bits can collide, and the caller's
// token was checked only for the semaphores of a. So while r holds or waits, the names are compared too.
func (r *request) isRepeatedBy(a *Acquire) bool {
	if r.state < stateEnded && !r.hasSemaphoresOf(a) {
		return false
	}
	weighed := r.fingerprint&weighedBit != 0
	return uint32(a.fingerprint(weighed)) == uint32(r.fingerprint)
}

// hasSemaphoresOf reports whether r and a name the same semaphores, in any order. With Any, a may name further ones.
func (r *request) hasSemaphoresOf(a *Acquire) bool {
	for _, sem := range r.semaphores {
		if !slices.ContainsFunc(a.Wants, func(w Want) bool { return w.Semaphore == sem.name }) {
			return false
		}
	}
	if a.Any {
		return !slices.ContainsFunc(r.standIns(), func(m *request) bool { return !m.hasSemaphoresOf(a) })
	}
	return len(r.semaphores) == len(a.Wants) && len(r.standIns()) == 0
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
