package httpx

import (
	"net/url"
	"strings"
)

// This file keeps the escapes of a path that a client has escaped only in part.
//
// Browsers and curl send /ci%2Fa|b as it is. For net/url that is no valid encoding, because of the bar. So it encodes
// the decoded path anew, as /ci/a%7Cb, which has one more segment.

// KeepPathEscapes escapes the bytes of u.RawPath that net/url does not accept, so that u.EscapedPath and u.String keep
// the escapes that it has. It turns /ci%2Fa|b into /ci%2Fa%7Cb.
func KeepPathEscapes(u *url.URL) {
	if u.RawPath == "" {
		return
	}
	const accepted = "%/!$&'()*+,;=:@[]"
	var path strings.Builder
	for _, b := range []byte(u.RawPath) {
		if strings.IndexByte(accepted, b) >= 0 {
			path.WriteByte(b)
		} else {
			path.WriteString(url.PathEscape(string([]byte{b})))
		}
	}
	u.RawPath = path.String()
}
