package server

import (
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// This file keeps lease strings and tokens out of logs, traces and metrics.

// leaseString matches the ID and the secret of a lease as a whole part of a path.
var leaseString = regexp.MustCompile(`(/[0-9a-z]{16})\.[0-9a-z]{24}(/|$)`)

// secretString matches a lease string or a signed token anywhere in a text. Its groups are the harmless beginnings.
var secretString = regexp.MustCompile(`([0-9a-z]{16})\.[0-9a-z]{24}\b|(permitd1)\.[\w-]+\.[\w-]{20,}`)

// withoutSecrets cuts each lease string in a caller's text down to its ID, and each signed token down to its prefix.
// Logs and traces must use it.
func withoutSecrets(text string) string { return secretString.ReplaceAllString(text, "$1$2") }

// dropLeaseSecret rewrites the path of a request before it is routed, so that a caller may give a whole lease string
// in place of the ID: /leases/ID.SECRET becomes /leases/ID.
func dropLeaseSecret(r *http.Request) {
	path := r.URL.EscapedPath()
	at := strings.LastIndex(path, "/leases/")
	if at < 0 || !leaseString.MatchString(path[at:]) {
		return
	}
	r.URL.RawPath = path[:at] + leaseString.ReplaceAllString(path[at:], "$1$2")
	r.URL.Path, _ = url.PathUnescape(r.URL.RawPath) // EscapedPath is valid
}
